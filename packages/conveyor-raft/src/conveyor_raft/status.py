"""A node's status (`RaftStatus`) and its change notifications (`NodeEvent`).

Both are frozen dataclasses that are cheap to create and safe to keep. Notifications are
level-triggered: a slow watcher sees the latest term and applied index, so the node never holds a
backlog for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from conveyor_raft.core.types import LogIndex, Member, MembershipStatus, NodeId, RaftRole, Term


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The connection and replication status of one peer."""

    node_id: NodeId
    raft_address: str
    connected: bool
    match_index: LogIndex | None = None
    """The highest index known to be replicated on the peer. Only the leader knows it."""
    state: str = ""
    """The leader's replication mode for the peer: `probe`, `replicate` or `snapshot`."""


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """Indicators of whether a node keeps up with its load.

    Attributes:
        loop_lag_ms: The highest recent lag of the event loop.
        inbox: The number of messages that are queued for the driver.
        troubles: The overload conditions that currently apply.
    """

    loop_lag_ms: int = 0
    inbox: int = 0
    troubles: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The status of a node at one point in time."""

    node_id: NodeId
    cluster_id: str
    role: RaftRole
    term: Term
    leader_id: NodeId | None
    last_index: LogIndex
    commit_index: LogIndex
    applied_index: LogIndex
    snapshot_index: LogIndex
    members: tuple[Member, ...]
    peers: tuple[PeerStatus, ...]
    waiting_for: tuple[str, ...] = ()
    """Before the cluster has formed: the peers that the node is waiting for, and why."""
    suspect: bool = False
    """Whether the storage may have lost acknowledged data. A suspect node does not vote."""
    disk_obstacle: str = ""
    """The reason why writes are currently blocked, or an empty string."""
    standing: MembershipStatus = MembershipStatus.STRANGER
    """The node's membership according to its own log: voter, learner, removed or none."""
    stopped_because: str | None = None
    health: NodeHealth = NodeHealth()
    statistics: Mapping[str, int] = field(default_factory=dict)
    generation: int = 1
    """The generation of the state. See `RaftNode.generation`."""
    parts: Mapping[NodeId, str] = field(default_factory=dict)
    """The kind of each member: `voter`, `learner` or `leaving`."""
    suspicion: str = ""
    """Why the node is suspect and how to fix it, or an empty string."""


@dataclass(frozen=True, slots=True)
class LeadershipChanged:
    """The node's role, term or leader changed."""

    role: RaftRole
    term: Term
    leader_id: NodeId | None


@dataclass(frozen=True, slots=True)
class Applied:
    """The node has applied the log up to `index`, possibly by restoring a snapshot."""

    index: LogIndex


NodeEvent = LeadershipChanged | Applied
