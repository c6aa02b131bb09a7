"""The settings of one node, checked when they are made.

What for: `RaftConfig` carries the four fields of the specification and what a real node needs
besides: where its data lie, where it listens, and how much of everything it allows. The core gets a
plain dataclass (`core_options`), so that it never sees pydantic.

Rules kept: every queue has its bound here; election timeouts are at least two heartbeats, because a
single lost heartbeat must not end a leader. The defaults 150/300/50 ms suit a quiet local network;
hosts that share their processors, and anything across a WAN, want 1000/2000/200.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Self

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, model_validator

from conveyor_raft.core.options import CoreOptions

RECONFIGURABLE = frozenset(
    {
        "election_timeout_min_ms",
        "election_timeout_max_ms",
        "heartbeat_interval_ms",
        "priority_delay_ms",
        "max_pending_reads",
        "snapshot_interval_entries",
        "snapshot_trailing_entries",
        "snapshot_interval_bytes",
        "snapshot_trailing_bytes",
        "snapshot_spared_entries",
        "snapshot_spared_bytes",
        "snapshot_hold_ms",
        "max_payload_bytes",
        "max_batch_bytes",
        "max_inflight_messages",
        "max_inflight_bytes",
        "max_uncommitted_entries",
        "max_uncommitted_bytes",
        "admit_learners",
        "refused_nodes",
        "catch_up_rounds_max",
        "catch_up_silence_ms",
        "inbox_messages_max",
        "loop_lag_max_ms",
        "propose_timeout_ms",
    }
)
"""What `RaftNode.reconfigure` can change while the node runs."""


def with_home(path: Path) -> Path:
    """Return the path with `~` and `~user` filled in, as a shell does where it sees them.

    Raises:
        ValueError: there is no such user, or this one has no home.
    """
    # A folder that is really named so is meant: earlier releases have made it for this very text.
    if not path.parts[:1] or not path.parts[0].startswith("~") or path.exists():
        return path
    try:
        return path.expanduser()
    except RuntimeError:
        raise ValueError(f"{path.parts[0]} has no home folder here; write the whole path") from None


SettingPath = Annotated[Path, AfterValidator(with_home)]
"""A path that may begin with `~`."""


class TlsConfig(BaseModel):
    """Where a node's certificate, key and authorities are: three PEM files, which may be renewed.

    The certificate of node 3 in the trust domain `example` must have exactly one URI,
    `spiffe://example/raft/node/3`, and the DNS name `node-3.raft.example`; intermediates may follow
    it in its file. It needs no address, and both `clientAuth` and `serverAuth` if it limits its
    use. `ca` holds the authorities that the peers' certificates must come from; to replace one, let
    the file hold both until all nodes have new certificates. What is in the files is checked when
    the node starts; from then on they are looked at every `reload_interval_ms`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    certificate: SettingPath
    key: SettingPath
    ca: SettingPath
    trust_domain: str = Field(default="conveyor", pattern=r"^[a-z0-9]([a-z0-9.-]{0,180}[a-z0-9])?$")
    reload_interval_ms: int = Field(default=10_000, ge=10, le=3_600_000)


class RaftConfig(BaseModel):
    """What one node is told; immutable.

    `data_dir=None` keeps the log in memory: for tests, and for clusters that may forget.
    `listen_address` is needed as soon as there are peers; port 0 takes a free one.
    `advertise_address` (default: the bound address) is what the peers are told, `client_address`
    what `NotLeader` tells clients; both become part of the agreed membership. `tls` makes the nodes
    of a cluster speak with each other only by certificate; without it their port is open to
    everybody who can reach it.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    node_id: int = Field(ge=1, lt=2**63)
    election_timeout_min_ms: int = Field(default=150, ge=2)
    election_timeout_max_ms: int = Field(default=300, ge=2, le=600_000)
    heartbeat_interval_ms: int = Field(default=50, ge=1)
    pre_vote: bool = True
    """Ask whether an election would be won before entering a new term for it."""
    check_quorum: bool = True
    """Step down without a majority in reach, and vote for nobody while a leader is heard."""
    priority_delay_ms: int = Field(default=0, ge=0, le=600_000)
    """Extra election timeout of this node before it campaigns; nodes with less lead first."""
    lease_reads: bool = False
    """Allow reads by lease: without a round of messages, but only as safe as the clocks."""
    lease_drift_ppm: int = Field(default=10_000, ge=0, lt=1_000_000)
    """By how many millionths any two members' clocks may differ in speed."""
    max_pending_reads: int = Field(default=65_536, ge=1)

    data_dir: SettingPath | None = None
    backup_dir: SettingPath | None = None
    """Where backups of this node are kept; without it, `backups` in `data_dir`."""
    listen_address: str | None = None
    advertise_address: str | None = None
    client_address: str = ""
    tls: TlsConfig | None = None
    refused_nodes: frozenset[int] = frozenset()
    """Nodes whose certificates open nothing here, such as those that were removed; needs `tls`."""

    snapshot_interval_entries: int = Field(default=10_000, ge=1)
    snapshot_trailing_entries: int = Field(default=1_000, ge=0)
    """Entries kept in the log behind a snapshot, for followers that are only a little late."""
    snapshot_interval_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    snapshot_trailing_bytes: int = Field(default=16 * 1024 * 1024, ge=0)
    snapshot_spared_entries: int = Field(default=10_000, ge=1)
    """Entries that a leader keeps for followers that are slow and alive."""
    snapshot_spared_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    snapshot_hold_ms: int = Field(default=60_000, ge=1)
    """How long the log behind a snapshot is kept while the snapshot is sent."""
    snapshot_chunk_bytes: int = Field(default=256 * 1024, ge=1024, le=4 * 1024 * 1024)
    snapshot_rate_bytes: int = Field(default=64 * 1024 * 1024, ge=1024 * 1024)
    """Bytes of snapshots that leave in a second, to all peers together."""

    max_payload_bytes: int = Field(default=1024 * 1024, ge=1, le=8 * 1024 * 1024)
    max_batch_bytes: int = Field(default=256 * 1024, ge=1024, le=4 * 1024 * 1024)
    """Entry bytes in one message to a peer; a single larger entry still travels, alone."""
    max_inflight_messages: int = Field(default=4, ge=1, le=256)
    """Unanswered messages with entries per peer."""
    max_inflight_bytes: int = Field(default=4 * 1024 * 1024, ge=1024)
    max_uncommitted_entries: int = Field(default=65_536, ge=1)
    max_uncommitted_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    admit_learners: bool = True
    """Let a leader add nodes that ask for it (`RaftNode.join`), without a vote."""
    catch_up_rounds_max: int = Field(default=10, ge=1)
    """Rounds in which a learner must come up to the leader's log before it is promoted."""
    catch_up_silence_ms: int = Field(default=10_000, ge=1)
    """How long such a learner may stand still before its promotion is withdrawn."""
    outbox_bytes_max: int = Field(default=16 * 1024 * 1024, ge=1024)
    """Bytes that wait for one peer; above it the oldest message that can be replaced is dropped."""
    inbox_messages_max: int = Field(default=16_384, ge=16)
    """Messages and questions that wait for the next turn; what comes on top is refused."""
    loop_lag_max_ms: int | None = Field(default=None, ge=1)
    """How late the event loop may be, at times; the default is `election_timeout_min_ms`."""
    accept_copied_data: bool = False
    """Start from a copied `data_dir` as if it were the original, which must never run again."""
    disk_stall_timeout_ms: int = Field(default=2_000, ge=1)
    """A flush that takes longer makes a leader hand over."""
    application_stall_timeout_ms: int = Field(default=10_000, ge=1)
    """How long the application beside an `IsolatedRaftNode` may be silent before it hands over."""
    watchers_max: int = Field(default=1_000, ge=1)

    propose_timeout_ms: int = Field(default=5_000, ge=1)
    """How long `propose` waits when it is not told."""

    @model_validator(mode="after")
    def _address_can_be_reached(self) -> Self:
        if self.listen_address is not None and self.advertise_address is None:
            host = self.listen_address.rpartition(":")[0]
            if host in {"0.0.0.0", "[::]", "::", ""}:  # noqa: S104 - refused here
                raise ValueError(
                    f"listen_address ({self.listen_address}) names no host that the peers could"
                    " reach; set advertise_address"
                )
        return self

    @model_validator(mode="after")
    def _lease_is_safe(self) -> Self:
        if self.lease_reads and not (self.pre_vote and self.check_quorum):
            raise ValueError(
                "lease_reads needs pre_vote and check_quorum: without them another leader may be"
                " elected while the lease runs"
            )
        return self

    @model_validator(mode="after")
    def _timeouts_fit(self) -> Self:
        if self.election_timeout_max_ms <= self.election_timeout_min_ms:
            raise ValueError(
                f"election_timeout_max_ms ({self.election_timeout_max_ms}) must be greater than"
                f" election_timeout_min_ms ({self.election_timeout_min_ms}):"
                " the spread is what keeps nodes from campaigning together"
            )
        if self.election_timeout_min_ms < 2 * self.heartbeat_interval_ms:
            raise ValueError(
                f"election_timeout_min_ms ({self.election_timeout_min_ms}) must be at least twice"
                f" heartbeat_interval_ms ({self.heartbeat_interval_ms}):"
                " one lost heartbeat must not start an election"
            )
        return self

    def core_options(self) -> CoreOptions:
        """Return the part that the algorithm itself needs, as a plain dataclass."""
        names = CoreOptions.__dataclass_fields__.keys() & type(self).model_fields.keys()
        return CoreOptions(**{name: getattr(self, name) for name in names})
