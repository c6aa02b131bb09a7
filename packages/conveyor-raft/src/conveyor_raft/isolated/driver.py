"""A proxy for the `Driver`, which `RaftNode` uses in the application process.

Commands proposed in one iteration of the event loop are sent together. Status comes from the latest
report, but never lags behind what this process has applied. Every request gets a response, or fails
when the link closes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, Member, NodeId
from conveyor_raft.errors import Busy
from conveyor_raft.isolated.application import Application
from conveyor_raft.isolated.link import Link
from conveyor_raft.isolated.reports import ClusterReport
from conveyor_raft.requests.pending_requests import check_staleness
from conveyor_raft.requests.waiters import ResultFuture
from conveyor_raft.status import LeadershipChanged, NodeHealth
from conveyor_raft.storage.snapshots import OpenSnapshot

_COMMANDS_MAX = 1_000
"""The maximum number of commands per message, so that none blocks the Raft process's loop."""


class IsolatedDriver:
    """Represents the Raft process's `Driver`, starting with its first report."""

    def __init__(
        self,
        config: RaftConfig,
        link: Link,
        application: Application[Any, Any, Any],
        seen: ClusterReport,
    ) -> None:
        self.applier = application.applier
        self.pending_requests = _PendingRequests(self, link)
        self.snapshots = _Snapshots(link)
        self._config = config
        self._link = link
        self._application = application
        self._open = application.open
        self._loop = asyncio.get_running_loop()
        self._next_ticket = 1
        self._payloads: list[bytes] = []
        self._traceparents: list[str | None] = []
        self.see(seen)

    def see(self, seen: ClusterReport) -> None:
        """Update the status from a newer report."""
        self.identity = seen.identity
        self.core = seen.core
        self.connected = seen.connected
        self.obstacle = seen.obstacle
        self.health: NodeHealth = seen.health
        self._statistics = seen.statistics
        self.applied(self.applier.index)

    def applied(self, index: LogIndex) -> None:
        """Advance the indexes, since an applied entry is also in the log and committed."""
        self.core.applied_index = index
        if index > self.core.last_id.index:
            self.core.last_id = self.core.last_id._replace(index=index)
        self.core.commit_index = max(self.core.commit_index, index)

    @property
    def members(self) -> tuple[Member, ...]:
        """The current members."""
        membership = self.core.membership
        return () if membership is None else membership.members

    def member(self, node_id: NodeId | None) -> Member | None:
        """Return the member with the given ID, or None."""
        membership = self.core.membership
        return None if node_id is None or membership is None else membership.get(node_id)

    @property
    def leader(self) -> Member | None:
        """The leader and its addresses, if both are known."""
        return self.member(self.core.leader_id)

    def leadership(self) -> LeadershipChanged:
        """Return the current role, term and leader for watchers."""
        return LeadershipChanged(self.core.role, self.core.term, self.core.leader_id)

    def statistics(self) -> dict[str, int]:
        """Return the counters of the latest report and the application's recent lag."""
        return {**self._statistics, "application_lag_ms": max(self._application.lateness_ms)}

    # ------------------------------------------------------------------ inputs

    def propose(self, payload: bytes, traceparent: str | None = None) -> ResultFuture:
        """Queue one command. The Raft process checks whether this node is the leader."""
        if not self._payloads:  # Once per loop iteration is enough.
            self.check_room()
            self._loop.call_soon(self._hand_over)
        if len(self._open) >= self._config.max_uncommitted_entries:
            raise self._busy()
        future: ResultFuture = self._loop.create_future()
        self._open[self._next_ticket] = future
        self._next_ticket += 1
        self._payloads.append(payload)
        self._traceparents.append(traceparent)
        return future

    def propose_many(self, payloads: Sequence[bytes]) -> list[ResultFuture]:
        """Queue commands in order. The futures of those that do not fit have already failed."""
        accepted = payloads[: self._room()]
        if payloads and not accepted:
            raise self._busy()
        futures = self._add(accepted)
        if missing := len(payloads) - len(accepted):
            refused: ResultFuture = asyncio.get_running_loop().create_future()
            refused.set_exception(self._busy())
            refused.exception()  # Mark it as retrieved, since the caller may ignore it.
            futures += [refused] * missing
        return futures

    def check_room(self) -> None:
        """Raise `Busy` if the link's backlog is too large."""
        if self._link.backlog_bytes > self._config.max_uncommitted_bytes:
            raise self._busy()

    def change_membership(self, change: MembershipChange) -> asyncio.Future[None]:
        """Request a membership change. The future completes when it is committed."""
        return self._link.ask("change_membership", change, changes=True)

    def reconfigure(self, config: RaftConfig) -> None:
        """Apply new settings."""
        self._config = config
        self._link.tell("reconfigure", config)

    def _room(self) -> int:
        """Return how many more commands may be in flight."""
        self.check_room()
        return max(0, self._config.max_uncommitted_entries - len(self._open))

    def _busy(self) -> Busy:
        return Busy(
            f"{len(self._open)} commands of this node are still pending "
            "(RaftConfig.max_uncommitted_entries, max_uncommitted_bytes); retry after a delay"
        )

    def _add(self, payloads: Sequence[bytes]) -> list[ResultFuture]:
        """Assign tickets to commands, and send them at the end of this loop iteration."""
        futures: list[ResultFuture] = [self._loop.create_future() for _ in payloads]
        first = self._next_ticket
        self._next_ticket += len(futures)
        self._open.update(zip(range(first, self._next_ticket), futures, strict=True))
        if not self._payloads:
            self._loop.call_soon(self._hand_over)
        self._payloads += payloads
        self._traceparents += [None] * len(payloads)
        return futures

    def _hand_over(self) -> None:
        first = self._next_ticket - len(self._payloads)
        for start in range(0, len(self._payloads), _COMMANDS_MAX):
            piece = slice(start, start + _COMMANDS_MAX)
            payloads, traceparents = self._payloads[piece], self._traceparents[piece]
            self._link.tell("propose", first + start, payloads, traceparents)
        self._payloads, self._traceparents = [], []


class _PendingRequests:
    """A proxy for `PendingRequests`."""

    def __init__(self, driver: IsolatedDriver, link: Link) -> None:
        self._driver = driver
        self._link = link

    def read(self, *, lease: bool) -> ResultFuture:
        """Return a future that completes when this node's state is current enough to read."""
        return self._link.ask("read", lease)

    def transfer(self, to: NodeId | None) -> ResultFuture:
        """Start a leadership transfer and return a future for the new leader's ID."""
        return self._link.ask("transfer", to)

    def check_staleness(self, seconds: float) -> None:
        """Raise `TooStale` if the state may be more than `seconds` old."""
        check_staleness(self._driver.core, seconds)


class _Snapshots:
    """A proxy for `SnapshotManager`."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def ask(self) -> asyncio.Future[SnapshotMeta]:
        """Request a snapshot. The future has its metadata once it is durable."""
        return self._link.ask("snapshot")

    def compact(self, keep: int) -> asyncio.Future[LogIndex]:
        """Compact the log, keeping `keep` entries. The future has the new first index."""
        return self._link.ask("compact", keep)

    async def newest(self, meta: SnapshotMeta) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Open an unlinked copy of the node's latest snapshot."""
        path: Path
        meta, path, size, digest = await self._link.ask("copy_snapshot", meta)
        file = await asyncio.to_thread(path.open, "rb")
        path.unlink()
        return meta, OpenSnapshot(file, size, digest)
