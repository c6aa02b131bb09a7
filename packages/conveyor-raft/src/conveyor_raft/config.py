"""The settings of a node, validated on construction.

The core receives a plain dataclass (`core_options`), so it does not depend on pydantic. Every queue
has its bound here. The minimum election timeout is at least two heartbeat intervals, because one
lost heartbeat must not depose a leader.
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
"""The settings that `RaftNode.reconfigure` can change while the node is running."""


def with_home(path: Path) -> Path:
    """Expand a leading `~` or `~user` in a path, as a shell does.

    Raises:
        ValueError: The user does not exist or has no home directory.
    """
    # Earlier releases did not expand `~` and created a directory of that name. Keep using it.
    if not path.parts[:1] or not path.parts[0].startswith("~") or path.exists():
        return path
    try:
        return path.expanduser()
    except RuntimeError:
        raise ValueError(
            f"cannot expand {path.parts[0]}: no such home directory; use an absolute path"
        ) from None


SettingPath = Annotated[Path, AfterValidator(with_home)]
"""A path that may begin with `~`."""


class TlsConfig(BaseModel):
    """The PEM files for mutual TLS between nodes, which are reloaded when they change.

    The certificate of node 3 in the trust domain `example` must have exactly one URI,
    `spiffe://example/raft/node/3`, and the DNS name `node-3.raft.example`. It needs no network
    address. If it restricts extended key usage, it must allow both `clientAuth` and `serverAuth`.
    The node validates the files when it starts.

    Attributes:
        certificate: The node's certificate, optionally followed by intermediate certificates.
        key: The node's private key.
        ca: The certificate authorities (CAs) that peers' certificates must chain to. To replace a
            CA, keep both in the file until all nodes have new certificates.
        trust_domain: The SPIFFE trust domain of the cluster.
        reload_interval_ms: How often the node checks the files for changes.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    certificate: SettingPath
    key: SettingPath
    ca: SettingPath
    trust_domain: str = Field(default="conveyor", pattern=r"^[a-z0-9]([a-z0-9.-]{0,180}[a-z0-9])?$")
    reload_interval_ms: int = Field(default=10_000, ge=10, le=3_600_000)


class RaftConfig(BaseModel):
    """The immutable settings of one node.

    ```python
    config = RaftConfig(node_id=1, data_dir="data", listen_address="10.0.0.1:7001")
    ```

    The default election timeouts (150 to 300 ms) and heartbeat interval (50 ms) suit a quiet local
    network. On hosts with shared CPUs or across a WAN, use 1000, 2000 and 200 ms.

    Attributes:
        node_id: The node's permanent ID, unique within the cluster.
        election_timeout_min_ms: The lower bound of the randomized election timeout.
        election_timeout_max_ms: The upper bound of the randomized election timeout.
        heartbeat_interval_ms: The time between heartbeats, at most half the minimum election
            timeout.
        data_dir: The directory for the log, the vote and snapshots. None keeps them in memory, for
            tests and for clusters that can afford to lose their state.
        listen_address: The address of the Raft port, which a node with peers needs. Defaults to the
            node's own entry in `peers`. Port 0 selects a free port.
        advertise_address: The address that peers connect to, stored in the membership. Defaults to
            the bound address.
        client_address: The address that `NotLeader` reports to clients, stored in the membership.
        tls: The files for mutual TLS. Without them, any host that reaches the Raft port can act as
            a node.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    node_id: int = Field(ge=1, lt=2**63)
    election_timeout_min_ms: int = Field(default=150, ge=2)
    election_timeout_max_ms: int = Field(default=300, ge=2, le=600_000)
    heartbeat_interval_ms: int = Field(default=50, ge=1)
    pre_vote: bool = True
    """Run a pre-vote before starting an election, so that a losing node keeps its term."""
    check_quorum: bool = True
    """Step down without a reachable quorum, and deny votes while a leader is active."""
    priority_delay_ms: int = Field(default=0, ge=0, le=600_000)
    """Extra election timeout for this node. Nodes with a lower value tend to lead."""
    lease_reads: bool = False
    """Allow lease reads, which need no messages but depend on bounded clock drift."""
    lease_drift_ppm: int = Field(default=10_000, ge=0, lt=1_000_000)
    """The maximum difference in clock rate between two members, in parts per million."""
    max_pending_reads: int = Field(default=65_536, ge=1)

    data_dir: SettingPath | None = None
    backup_dir: SettingPath | None = None
    """The directory for this node's backups. Defaults to `backups` in `data_dir`."""
    listen_address: str | None = None
    advertise_address: str | None = None
    client_address: str = ""
    tls: TlsConfig | None = None
    refused_nodes: frozenset[int] = frozenset()
    """Nodes whose certificates are rejected, such as removed members. Requires `tls`."""

    snapshot_interval_entries: int = Field(default=10_000, ge=1)
    snapshot_trailing_entries: int = Field(default=1_000, ge=0)
    """Entries kept in the log after compaction, for followers that lag slightly."""
    snapshot_interval_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    snapshot_trailing_bytes: int = Field(default=16 * 1024 * 1024, ge=0)
    snapshot_spared_entries: int = Field(default=10_000, ge=1)
    """The maximum number of entries that a leader retains for slow but live followers."""
    snapshot_spared_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    snapshot_hold_ms: int = Field(default=60_000, ge=1)
    """How long the leader retains the log that follows a snapshot that it is sending."""
    snapshot_chunk_bytes: int = Field(default=256 * 1024, ge=1024, le=4 * 1024 * 1024)
    snapshot_rate_bytes: int = Field(default=64 * 1024 * 1024, ge=1024 * 1024)
    """The maximum rate of snapshot transfers in bytes per second, for all peers together."""

    max_payload_bytes: int = Field(default=1024 * 1024, ge=1, le=8 * 1024 * 1024)
    max_batch_bytes: int = Field(default=256 * 1024, ge=1024, le=4 * 1024 * 1024)
    """The maximum entry bytes in one message to a peer. A larger entry is sent alone."""
    max_inflight_messages: int = Field(default=4, ge=1, le=256)
    """The maximum number of unacknowledged `AppendEntries` messages per peer."""
    max_inflight_bytes: int = Field(default=4 * 1024 * 1024, ge=1024)
    max_uncommitted_entries: int = Field(default=65_536, ge=1)
    max_uncommitted_bytes: int = Field(default=64 * 1024 * 1024, ge=1024)
    admit_learners: bool = True
    """Whether the leader automatically adds nodes that call `RaftNode.join`, as learners."""
    catch_up_rounds_max: int = Field(default=10, ge=1)
    """The number of replication rounds in which a learner must catch up to be promoted."""
    catch_up_silence_ms: int = Field(default=10_000, ge=1)
    """How long a learner may make no progress before its promotion is canceled."""
    outbox_bytes_max: int = Field(default=16 * 1024 * 1024, ge=1024)
    """The maximum bytes queued per peer. Beyond it, the oldest replaceable message is dropped."""
    inbox_messages_max: int = Field(default=16_384, ge=16)
    """The maximum number of messages and requests queued for the driver."""
    loop_lag_max_ms: int | None = Field(default=None, ge=1)
    """The event loop lag that counts as a stall. Defaults to `election_timeout_min_ms`."""
    accept_copied_data: bool = False
    """Treat a copied `data_dir` as the original. The original must never run again."""
    disk_stall_timeout_ms: int = Field(default=2_000, ge=1)
    """A leader transfers leadership if a flush takes longer than this."""
    application_stall_timeout_ms: int = Field(default=10_000, ge=1)
    """An `IsolatedRaftNode` transfers leadership if its application is blocked this long."""
    watchers_max: int = Field(default=1_000, ge=1)

    forward_proposals: bool = False
    """Pass commands to the leader instead of rejecting them with `NotLeader`."""
    propose_timeout_ms: int = Field(default=5_000, ge=1)
    """The default timeout of `propose` and `read`."""

    @model_validator(mode="after")
    def _address_can_be_reached(self) -> Self:
        if self.listen_address is not None and self.advertise_address is None:
            host = self.listen_address.rpartition(":")[0]
            if host in {"0.0.0.0", "[::]", "::", ""}:  # noqa: S104 - refused here
                raise ValueError(
                    f"listen_address ({self.listen_address}) has no host that peers can connect "
                    "to; set advertise_address"
                )
        return self

    @model_validator(mode="after")
    def _lease_is_safe(self) -> Self:
        if self.lease_reads and not (self.pre_vote and self.check_quorum):
            raise ValueError(
                "lease_reads requires pre_vote and check_quorum: without them, another leader "
                "can be elected before the lease expires"
            )
        return self

    @model_validator(mode="after")
    def _timeouts_fit(self) -> Self:
        if self.election_timeout_max_ms <= self.election_timeout_min_ms:
            raise ValueError(
                f"election_timeout_max_ms ({self.election_timeout_max_ms}) must be greater than "
                f"election_timeout_min_ms ({self.election_timeout_min_ms}): randomized timeouts "
                "prevent split votes"
            )
        if self.election_timeout_min_ms < 2 * self.heartbeat_interval_ms:
            raise ValueError(
                f"election_timeout_min_ms ({self.election_timeout_min_ms}) must be at least twice"
                f" heartbeat_interval_ms ({self.heartbeat_interval_ms}):"
                " one lost heartbeat must not start an election"
            )
        return self

    def core_options(self) -> CoreOptions:
        """Return the settings that the Raft core uses, as a plain dataclass."""
        names = CoreOptions.__dataclass_fields__.keys() & type(self).model_fields.keys()
        return CoreOptions(**{name: getattr(self, name) for name in names})
