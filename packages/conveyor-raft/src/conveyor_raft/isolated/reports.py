"""The messages between the two processes: the startup message and status reports.

A report is a copy, never a live object. Its size is bounded however long the application is
blocked: it has only the latest status, and the oldest events, log lines, spans and samples are
dropped.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, Self

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.progress import Progress
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import (
    Identity,
    LogId,
    LogIndex,
    Member,
    MembershipStatus,
    NodeId,
    RaftRole,
    Term,
)
from conveyor_raft.events import EventRecord
from conveyor_raft.network import Peers
from conveyor_raft.observability.metrics import Sample
from conveyor_raft.observability.telemetry import FinishedSpan
from conveyor_raft.status import NodeHealth
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.transport.base import RaftTransport


class StartupMessage(NamedTuple):
    """The first message to the Raft process. `storage` and `transport` are unopened."""

    config: RaftConfig
    peers: Peers
    joining: bool
    machine_name: str
    snapshot_version: int
    log_level: int
    storage: LogStorage | None
    transport: RaftTransport | None


@dataclass(slots=True)
class CoreView:
    """A copy of the observable attributes of a `RaftCore`, under the same names."""

    role: RaftRole
    term: Term
    leader_id: NodeId | None
    last_id: LogId
    commit_index: LogIndex
    applied_index: LogIndex
    contact_ms: int | None
    is_suspect: bool
    standing: MembershipStatus
    snapshot: SnapshotMeta | None
    membership: Membership | None
    progress: Mapping[NodeId, Progress]

    @classmethod
    def of(cls, core: RaftCore) -> Self:
        """Copy the current values from a core."""
        return cls(
            core.role,
            core.term,
            core.leader_id,
            core.last_id,
            core.commit_index,
            core.applied_index,
            core.contact_ms,
            core.is_suspect,
            core.standing,
            core.snapshot,
            core.membership,
            dict(core.progress),
        )


class ClusterReport(NamedTuple):
    """The part of a report that exists only once the node has a cluster."""

    identity: Identity
    core: CoreView
    connected: frozenset[NodeId]
    obstacle: str
    health: NodeHealth
    statistics: Mapping[str, int]


class Line(NamedTuple):
    """A log line that is not an event."""

    logger: str
    level: int
    message: str
    fields: Mapping[str, str]
    """The structured fields, for a line of the audit log."""


class Report(NamedTuple):
    """The node's status and everything that has happened since the last report."""

    own: Member
    waiting_for: tuple[str, ...]
    clustered: ClusterReport | None
    events: list[EventRecord]
    lines: list[Line]
    spans: list[FinishedSpan]
    samples: list[Sample]
