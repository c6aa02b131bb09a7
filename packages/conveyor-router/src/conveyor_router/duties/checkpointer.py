"""Batches the position commits of all sidecars into one log entry per flush.

A commit waits for at most the current flush and one `PAUSE_S`, so the log gets one entry per pause
regardless of the number of sidecars. Entries are limited in items and bytes, and the queue is
bounded. Each caller receives the results of its own items.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from conveyor_grpc.errors import BusyError, ControlError, NotReadyError
from conveyor_raft.errors import RaftError, UnknownOutcome
from conveyor_raft.router import Outcome, PositionCommit, Refusal, RouterCommand
from conveyor_router.control_plane import ControlPlane

PAUSE_S = 0.05
BATCH_ITEMS_MAX = 4_096
BATCH_BYTES_MAX = 512 * 1024
"""Counts names and positions. With Base64 and JSON keys, an entry stays below Raft's 1 MiB."""
WAITING_ITEMS_MAX = 65_536
_ITEM_OVERHEAD_BYTES = 128
_CUT_BYTES = 42

Answer = tuple[int, Sequence[Refusal | None]]


@dataclass(slots=True)
class _Waiting:
    commits: Sequence[PositionCommit]
    bytes: int
    answer: asyncio.Future[Answer]


class Checkpointer:
    """Queues position commits. `run` is the leader duty that flushes them.

    Attributes:
        finished: Set when the end of a partition is committed. The planner clears it.
    """

    def __init__(self) -> None:
        self.finished = asyncio.Event()
        self._waiting: deque[_Waiting] = deque()
        self._items = 0
        self._arrived = asyncio.Event()
        self._running = False

    async def commit(self, commits: Sequence[PositionCommit]) -> Answer:
        """Return the revision after the commits, and each commit's rejection or None.

        Raises:
            NotReadyError: This router is not running the leader duties.
            BusyError: The queue is full.
            RaftError: The proposal failed.
        """
        if not self._running:
            raise NotReadyError("this router is not accepting position commits at the moment")
        if self._items + len(commits) > WAITING_ITEMS_MAX:
            raise BusyError(f"{self._items} position commits are already queued")
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Waiting(commits, sum(map(_size, commits)), answer))
        self._items += len(commits)
        self._arrived.set()
        return await answer

    async def run(self, plane: ControlPlane) -> None:
        """Flush while this node is the leader, then fail the queued commits."""
        self._running = True
        try:
            while True:
                await self._arrived.wait()
                await asyncio.sleep(PAUSE_S)
                await self._flush(plane, self._take())
                if not self._waiting:
                    self._arrived.clear()
        finally:
            self._running = False
            self._arrived.clear()
            for waiting in self._waiting:
                _fail(waiting, plane.not_leader())
            self._waiting.clear()
            self._items = 0

    def _take(self) -> list[_Waiting]:
        """Dequeue as many requests as fit in one entry, and at least one."""
        taken: list[_Waiting] = []
        items = size = 0
        while self._waiting:
            head = self._waiting[0]
            items += len(head.commits)
            size += head.bytes
            if taken and (items > BATCH_ITEMS_MAX or size > BATCH_BYTES_MAX):
                break
            taken.append(self._waiting.popleft())
        self._items -= sum(len(waiting.commits) for waiting in taken)
        return taken

    async def _flush(self, plane: ControlPlane, taken: Sequence[_Waiting]) -> None:
        commits = tuple(commit for waiting in taken for commit in waiting.commits)
        try:
            outcome = await plane.propose(RouterCommand.CommitPositions(commits=commits))
        except (RaftError, ControlError) as error:
            for waiting in taken:
                _fail(waiting, error)
            return
        except asyncio.CancelledError:
            for waiting in taken:
                _fail(waiting, UnknownOutcome("this router lost leadership during the commit"))
            raise
        if any(commit.finished for commit in commits):
            self.finished.set()
        _answer(taken, outcome)


def _answer(taken: Sequence[_Waiting], outcome: Outcome) -> None:
    refused = {refusal.position: refusal for refusal in outcome.refused}
    start = 0
    for waiting in taken:
        end = start + len(waiting.commits)
        if not waiting.answer.done():
            refusals = [refused.get(position) for position in range(start, end)]
            waiting.answer.set_result((outcome.revision, refusals))
        start = end


def _fail(waiting: _Waiting, error: Exception) -> None:
    if not waiting.answer.done():
        waiting.answer.set_exception(error)


def _size(commit: PositionCommit) -> int:
    names = len(commit.pipeline_id) + len(commit.stage) + len(commit.partition)
    plan = _CUT_BYTES * len(commit.cuts)
    return names + len(commit.position or b"") + plan + _ITEM_OVERHEAD_BYTES
