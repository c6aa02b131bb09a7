"""The core's settings. `RaftConfig.core_options` creates them for real nodes."""

from __future__ import annotations

from dataclasses import dataclass

_MAY_BE_ZERO = {
    "pre_vote",
    "check_quorum",
    "lease_reads",
    "lease_drift_ppm",
    "priority_delay_ms",
    "snapshot_trailing_entries",
    "snapshot_trailing_bytes",
}


@dataclass(frozen=True, slots=True)
class CoreOptions:
    """The core's limits and timeouts, in milliseconds of the clock passed to `tick`.

    `max_batch_bytes` limits a frame and the frames of one message; a larger payload is sent alone.
    `max_uncommitted_*` limit what a leader has accepted but not yet applied, so that neither a slow
    quorum nor a slow state machine exhausts memory.

    A snapshot is due after `snapshot_interval_entries` or `snapshot_interval_bytes`, whichever
    comes first. Compaction keeps `snapshot_trailing_entries` for followers that lag slightly, up to
    `snapshot_trailing_bytes`. A leader keeps more for slow but live followers, up to
    `snapshot_spared_entries` and `snapshot_spared_bytes`; a follower further behind needs a
    snapshot. For a snapshot's recipient, it keeps the subsequent entries up to
    `snapshot_spared_bytes`, even if the follower is silent. That lasts for `snapshot_hold_ms` from
    the start of the transfer, and again from its end.

    A learner must catch up within `catch_up_rounds_max` rounds to be promoted, and must not stall
    for `catch_up_silence_ms`.

    With `pre_vote`, a node checks that it could win before it increments its term, so a partitioned
    node rejoins without deposing the leader. With `check_quorum`, a leader steps down if it has not
    heard from a majority for `election_timeout_max_ms`, and a node denies votes within
    `election_timeout_min_ms` of hearing from its leader, except in a leadership transfer. Each
    covers a weakness of the other, so leave both on.

    `priority_delay_ms` is added to this node's election timeout, so nodes with a lower value tend
    to lead. It does not affect how a node votes.

    `lease_reads` lets a leader serve reads locally while a majority's promise not to elect another
    leader lasts. This relies on the clocks: `lease_drift_ppm` is their maximum difference in rate,
    and a clock that stops while others run, as in a suspended virtual machine, breaks the
    guarantee. Enable it on all members or none. It requires `pre_vote` and `check_quorum`.
    `max_pending_reads` limits the number of waiting reads.
    """

    election_timeout_min_ms: int = 150
    election_timeout_max_ms: int = 300
    heartbeat_interval_ms: int = 50
    pre_vote: bool = True
    check_quorum: bool = True
    priority_delay_ms: int = 0
    lease_reads: bool = False
    lease_drift_ppm: int = 10_000
    max_pending_reads: int = 65_536
    max_payload_bytes: int = 1024 * 1024
    max_batch_bytes: int = 256 * 1024
    max_inflight_messages: int = 4
    max_inflight_bytes: int = 4 * 1024 * 1024
    max_uncommitted_entries: int = 65_536
    max_uncommitted_bytes: int = 64 * 1024 * 1024
    snapshot_interval_entries: int = 10_000
    snapshot_interval_bytes: int = 64 * 1024 * 1024
    snapshot_trailing_entries: int = 1_000
    snapshot_trailing_bytes: int = 16 * 1024 * 1024
    snapshot_spared_entries: int = 10_000
    snapshot_spared_bytes: int = 64 * 1024 * 1024
    snapshot_hold_ms: int = 60_000
    catch_up_rounds_max: int = 10
    catch_up_silence_ms: int = 10_000

    def __post_init__(self) -> None:
        """Reject settings that the algorithm cannot work with."""
        if not 0 < self.heartbeat_interval_ms < self.election_timeout_min_ms:
            raise ValueError(
                f"heartbeat_interval_ms ({self.heartbeat_interval_ms}) must be positive and below"
                f" election_timeout_min_ms ({self.election_timeout_min_ms})"
            )
        if self.election_timeout_max_ms <= self.election_timeout_min_ms:
            raise ValueError(
                f"election_timeout_max_ms ({self.election_timeout_max_ms}) must be greater than"
                f" election_timeout_min_ms ({self.election_timeout_min_ms})"
            )
        if self.lease_reads and not (self.pre_vote and self.check_quorum):
            raise ValueError(
                "lease_reads requires pre_vote and check_quorum: without them, another leader "
                "can be elected before the lease expires"
            )
        if not self.lease_drift_ppm < 1_000_000:
            raise ValueError(f"lease_drift_ppm ({self.lease_drift_ppm}) must be below 1,000,000")
        for name in self.__slots__:
            if getattr(self, name) < (0 if name in _MAY_BE_ZERO else 1):
                raise ValueError(f"{name} ({getattr(self, name)}) is too small")
