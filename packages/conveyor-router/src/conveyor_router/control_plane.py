"""The state that a router's services share: the Raft node and the leader's soft state.

Reads and writes of the replicated state go to the leader, which serves them only after it has
applied everything that earlier leaders committed. Until `begin_leading` has confirmed that,
`leader_state` and `propose` reject calls. Any router serves sidecar tables and its own status from
its applied state.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from opentelemetry import trace
from opentelemetry.trace import SpanContext

from conveyor_grpc.errors import NotLeaderError, NotReadyError
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_raft.errors import NotLeader
from conveyor_raft.node import RaftNode
from conveyor_raft.router import (
    Outcome,
    PipelineRecord,
    PositionCommit,
    Refusal,
    RouterCommand,
    RouterState,
)
from conveyor_registry.core.quotas import Quotas
from conveyor_registry.liveness import Liveness
from conveyor_router.gated_log import GatedLog
from conveyor_router.history.recorder import Recorder
from conveyor_router.history.store import HistoryStore, Mark
from conveyor_router.operators.balancing_reports import balancing_reports
from conveyor_router.operators.checkpoint_reports import CheckpointReports
from conveyor_router.sidecars.counters import CountersBook
from conveyor_router.sidecars.ledger_history import AuditBook
from conveyor_router.state_feed import StateFeed
from conveyor_sdk.carrier.policy_report import PolicyReport

ORIGINS_MAX = 1_024
TOLD_TABLES_MAX = 10_000
IMBALANCE_SHOWN_MS = 3_600_000
"""How long a pipeline's status reports an audit mismatch on an edge."""

RouterNode = RaftNode[RouterCommand, Outcome, RouterState]
PolicyReporter = Callable[[RouterState, PipelineRecord], Iterable[tuple[str, PolicyReport]]]
"""Returns the leader's reports on one policy of a pipeline, each with the ID of its stage."""


@dataclass(frozen=True, slots=True)
class ControlPlaneOptions:
    """The router settings that the services need or pass on to sidecars."""

    sidecar_heartbeat_ms: int = 5_000
    sidecar_lease_ms: int = 15_000
    service_heartbeat_ms: int = 10_000
    service_lease_ms: int = 30_000
    buffer_total_records_max: int = 100_000
    buffer_stage_records_max: int = 10_000
    buffer_backpressure_threshold: float = 0.8
    propose_timeout_s: float = 5.0
    version: str = ""
    credentials: Credentials | None = None
    """This router's identity in a secured cluster."""
    data_dir: Path | None = None
    """The directory of this router's log. None if the log is not on disk."""
    dashboard_address: str = ""
    """The dashboard's address. Empty if this router does not serve it."""
    open_links: bool = False
    """Whether the network is trusted, so that processes connect in plaintext."""
    dashboard_url: str = ""
    """The dashboard's URL behind a reverse proxy, if any."""

    @property
    def security(self) -> CallSecurity | None:
        """The TLS settings for calls to other routers. None for plaintext."""
        return None if self.credentials is None else CallSecurity.to_routers(self.credentials)


class PositionCommitter(Protocol):
    """Batches the position commits of many sidecars into few log entries."""

    async def commit(
        self, commits: Sequence[PositionCommit]
    ) -> tuple[int, Sequence[Refusal | None]]:
        """Return the revision after the commits, and each commit's rejection or None."""
        ...


class ControlPlane:
    """The shared context of one router's services and leader duties."""

    def __init__(
        self, node: RouterNode, committer: PositionCommitter, options: ControlPlaneOptions
    ) -> None:
        self.node = node
        self.committer = committer
        self.options = options
        self.log = GatedLog(node, options.security)
        self.feed = StateFeed(node)
        self.liveness = Liveness()
        self.counters = CountersBook()
        self.audit = AuditBook()
        self.history = HistoryStore()
        self.recorder = Recorder(self.history, options.sidecar_lease_ms)
        self.checkpoints = CheckpointReports()
        self.policy_reporters: dict[str, PolicyReporter] = {"loadBalancing": balancing_reports}
        self.told_tables: dict[str, tuple[int, int]] = {}
        self.reported_settings: Mapping[str, str] = {}
        """The current values of the settings that should match on all routers."""
        self.backup_s: float | None = None
        """The `time.monotonic` of this router's last state backup, if any."""
        self.documents_s: float | None = None
        """The `time.monotonic` of this router's last document save, if any."""
        self.refused_saves = 0
        """The number of saves that were fenced by a newer leader or cluster."""
        self._latest_ms = self._latest_seen_ms = 0
        """The newest command's timestamp, and the monotonic time at which it was first seen."""
        self._growing = asyncio.Lock()
        self._ready_term: int | None = None
        self._origins: dict[str, SpanContext] = {}

    async def begin_leading(self) -> None:
        """Apply everything that earlier leaders committed, then start serving as the leader.

        Raises:
            RaftError: This node is not the leader.
        """
        term = self.node.term
        await self.node.propose(RouterCommand.Noop(), timeout=self.options.propose_timeout_s)
        if self.node.term != term:
            raise NotLeader(term=self.node.term)
        self.liveness.begin(await self.node.state(), self.now_ms())
        self.counters.restart(self.wall_ms())
        self.audit.restart(self.wall_ms())
        self.checkpoints.clear()
        self.recorder.restart()
        elected = Mark(self.wall_ms(), f"Router {self.node.node_id} became the leader")
        self.history.elections.add([elected])
        self._ready_term = term

    def end_leading(self) -> None:
        """Stop serving as the leader, and discard the heartbeat state."""
        self._ready_term = None
        self.liveness.end()

    @property
    def leading(self) -> bool:
        """Whether this node is the leader and has caught up."""
        return self.node.is_leader and self._ready_term == self.node.term

    def require_leading(self) -> None:
        """Check that this node is the leader and has caught up.

        Raises:
            NotLeaderError: Another node is the leader, or no leader is known.
            NotReadyError: This node is the leader but is still catching up.
        """
        if not self.node.is_leader:
            raise self.not_leader()
        if not self.leading:
            raise NotReadyError("this router has just become the leader and is catching up; retry")

    def not_leader(self) -> NotLeaderError:
        """Return the error that redirects a client to the leader."""
        leader = self.node.leader_member
        addresses = self.member_addresses()
        if leader is None:
            return NotLeaderError(
                "the cluster has no leader: an election is in progress, or a majority of routers "
                "is unavailable",
                term=self.node.term,
                member_addresses=addresses,
            )
        return NotLeaderError(
            f"this router is not the leader; the leader is router {leader.node_id} at "
            f"{leader.client_address}",
            leader_id=leader.node_id,
            leader_address=leader.client_address,
            term=self.node.term,
            member_addresses=addresses,
        )

    def told_table(self, sidecar_id: str, revision: int) -> None:
        """Record that this router confirmed a sidecar's table at `revision`."""
        self.told_tables.pop(sidecar_id, None)
        self.told_tables[sidecar_id] = (revision, self.wall_ms())
        if len(self.told_tables) > TOLD_TABLES_MAX:
            del self.told_tables[next(iter(self.told_tables))]

    def member_addresses(self) -> list[str]:
        """Return the client addresses of all routers."""
        return [member.client_address for member in self.node.members if member.client_address]

    def note_origin(self, pipeline_id: str) -> None:
        """Remember the current trace as the one that changed a pipeline."""
        context = trace.get_current_span().get_span_context()
        if context.is_valid:
            self._origins[pipeline_id] = context
            if len(self._origins) > ORIGINS_MAX:
                del self._origins[next(iter(self._origins))]

    def take_origin(self, pipeline_id: str) -> SpanContext | None:
        """Remove and return the trace that changed a pipeline."""
        return self._origins.pop(pipeline_id, None)

    def ledger_remarks(self) -> dict[str, str]:
        """Return a status remark for each pipeline with a recent audit mismatch."""
        found = self.audit.unbalanced(self.wall_ms() - IMBALANCE_SHOWN_MS)
        return {
            pipeline_id: f"record counts do not balance on {', '.join(edges)} (conveyor audit)"
            for pipeline_id, edges in found.items()
        }

    @staticmethod
    def now_ms() -> int:
        """Return monotonic time in milliseconds, as used for liveness."""
        return time.monotonic_ns() // 1_000_000

    @staticmethod
    def wall_ms() -> int:
        """Return Unix time in milliseconds. This clock may jump."""
        return time.time_ns() // 1_000_000

    def log_ms(self, state: RouterState) -> int:
        """Return the current log time, which is comparable with timestamps in the state.

        It is the newest command's timestamp plus the time since this router first saw it.
        """
        if state.latest_ms != self._latest_ms:
            self._latest_ms, self._latest_seen_ms = state.latest_ms, self.now_ms()
        return self._latest_ms + self.now_ms() - self._latest_seen_ms

    def heard_ms(self, *, sidecar_id: str = "", service_id: str = "") -> int:
        """Return the wall time of a sidecar's or service's last heartbeat, or 0 if none."""
        silent = self.liveness.silent_ms(
            self.now_ms(), sidecar_id=sidecar_id, service_id=service_id
        )
        return 0 if silent is None else self.wall_ms() - silent

    async def leader_state(self) -> RouterState:
        """Return the replicated state on the leader. Raises like `require_leading`."""
        self.require_leading()
        return await self.node.state()

    @asynccontextmanager
    async def quotas(self) -> AsyncIterator[Quotas]:
        """Yield the namespace quotas under a lock, so that a check and its proposal are atomic.

        No lock is taken if no namespace has a quota.
        """
        quotas = Quotas(await self.node.state())
        if not quotas:
            yield quotas
            return
        async with self._growing:
            yield Quotas(await self.node.state())

    async def propose(self, command: RouterCommand) -> Outcome:
        """Propose a command that all routers support, and wait until it is applied.

        Raises like `require_leading` and `GatedLog.propose`.
        """
        self.require_leading()
        return await self.log.propose(command, timeout=self.options.propose_timeout_s)
