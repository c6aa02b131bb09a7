"""The driver as the application's process sees it: what `RaftNode` asks of one, over the link.

Rules kept: commands that are proposed in one turn of the loop travel together; what can be seen is
the newest report, and never behind what this process has applied itself; who asks is answered, or
fails with the link.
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
"""So many commands go in one message, lest a long one holds up Raft's loop."""


class IsolatedDriver:
    """Stands for the `Driver` in Raft's process, from its first report on."""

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
        """Take a newer report."""
        self.identity = seen.identity
        self.core = seen.core
        self.connected = seen.connected
        self.obstacle = seen.obstacle
        self.health: NodeHealth = seen.health
        self._statistics = seen.statistics
        self.applied(self.applier.index)

    def applied(self, index: LogIndex) -> None:
        """Everything up to the index is in the state here, so it is in the log, and agreed."""
        self.core.applied_index = index
        if index > self.core.last_id.index:
            self.core.last_id = self.core.last_id._replace(index=index)
        self.core.commit_index = max(self.core.commit_index, index)

    @property
    def members(self) -> tuple[Member, ...]:
        """The membership in force."""
        membership = self.core.membership
        return () if membership is None else membership.members

    def member(self, node_id: NodeId | None) -> Member | None:
        """Return a member by its id."""
        membership = self.core.membership
        return None if node_id is None or membership is None else membership.get(node_id)

    @property
    def leader(self) -> Member | None:
        """The leader with its addresses, if the node knows both."""
        return self.member(self.core.leader_id)

    def leadership(self) -> LeadershipChanged:
        """Return the level that watchers see."""
        return LeadershipChanged(self.core.role, self.core.term, self.core.leader_id)

    def statistics(self) -> dict[str, int]:
        """Return the counters of the newest report, and how late the application was of late."""
        return {**self._statistics, "application_lag_ms": max(self._application.lateness_ms)}

    # ------------------------------------------------------------------ inputs

    def propose(self, payload: bytes, traceparent: str | None = None) -> ResultFuture:
        """Queue one command; whether this node leads is for Raft's process to say."""
        if not self._payloads:  # Once in a turn is enough.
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
        """Queue commands in order; those that find no room have failed already."""
        accepted = payloads[: self._room()]
        if payloads and not accepted:
            raise self._busy()
        futures = self._add(accepted)
        if missing := len(payloads) - len(accepted):
            refused: ResultFuture = asyncio.get_running_loop().create_future()
            refused.set_exception(self._busy())
            refused.exception()  # whether anybody looks at it is the caller's affair
            futures += [refused] * missing
        return futures

    def check_room(self) -> None:
        """Raise `Busy` if nothing more can be asked of this node at the moment."""
        if self._link.backlog_bytes > self._config.max_uncommitted_bytes:
            raise self._busy()

    def change_membership(self, change: MembershipChange) -> asyncio.Future[None]:
        """Ask for a change of the membership; it ends when it is in force for good."""
        return self._link.ask("change_membership", change, changes=True)

    def reconfigure(self, config: RaftConfig) -> None:
        """Go on with other settings."""
        self._config = config
        self._link.tell("reconfigure", config)

    def _room(self) -> int:
        """Return how many more commands may be on their way."""
        self.check_room()
        return max(0, self._config.max_uncommitted_entries - len(self._open))

    def _busy(self) -> Busy:
        return Busy(
            f"{len(self._open)} commands of this node have no outcome yet"
            " (RaftConfig.max_uncommitted_entries, max_uncommitted_bytes); try again after a pause"
        )

    def _add(self, payloads: Sequence[bytes]) -> list[ResultFuture]:
        """Give the commands tickets, and have them leave at the end of this turn."""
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
    """Reads and transfers, as `PendingRequests` has them."""

    def __init__(self, driver: IsolatedDriver, link: Link) -> None:
        self._driver = driver
        self._link = link

    def read(self, *, lease: bool) -> ResultFuture:
        """Return a future that is done when a read may run on this node's state."""
        return self._link.ask("read", lease)

    def transfer(self, to: NodeId | None) -> ResultFuture:
        """Return a future of the leader to whom leadership was handed over."""
        return self._link.ask("transfer", to)

    def check_staleness(self, seconds: float) -> None:
        """Refuse a read of a state that may be older than this."""
        check_staleness(self._driver.core, seconds)


class _Snapshots:
    """What an operator asks of a `SnapshotManager`."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def ask(self) -> asyncio.Future[SnapshotMeta]:
        """Take a snapshot as soon as possible; the future has its meta when it is kept."""
        return self._link.ask("snapshot")

    def compact(self, keep: int) -> asyncio.Future[LogIndex]:
        """Free the log behind the snapshot, but for so many entries; say where it begins then."""
        return self._link.ask("compact", keep)

    async def newest(self, meta: SnapshotMeta) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Open the node's snapshot: a copy of it that has no name any more."""
        path: Path
        meta, path, size, digest = await self._link.ask("copy_snapshot", meta)
        file = await asyncio.to_thread(path.open, "rb")
        path.unlink()
        return meta, OpenSnapshot(file, size, digest)
