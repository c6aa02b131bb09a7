"""The application's side of applying: the state machine, and the futures of those who propose.

Rules kept: the state changes on the application's event loop alone, piece by piece, and with each
entry its proposer gets the result there; whoever waits for what will never be applied here is told;
what Raft's process hands over is taken in its order.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Generic, TypeVar, cast

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, NodeId
from conveyor_raft.errors import Failed
from conveyor_raft.isolated.handover import AppliedPiece, Handed
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.snapshotting import Captured, write_snapshot
from conveyor_raft.observability.telemetry import TraceMarks
from conveyor_raft.requests.waiters import ResultFuture, Waiters, fail
from conveyor_raft.runtime.applier import Applier, Work, capture_state
from conveyor_raft.storage.snapshots import OpenSnapshot, SnapshotStore

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

_LOOKS = 10


class HandedSnapshots:
    """The snapshots that Raft's process has opened for this one; the part of a store that reads."""

    def __init__(self) -> None:
        self._paths: dict[LogIndex, tuple[Path, int]] = {}

    def add(self, meta: SnapshotMeta, path: Path, size: int) -> None:
        """A snapshot lies at this path until it is restored."""
        self._paths[meta.index] = path, size

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Return the snapshot; Raft's process has checked it."""
        path, size = self._paths.pop(meta.index)
        return OpenSnapshot(await asyncio.to_thread(path.open, "rb"), size, b"")


class Application(Generic[C, R, S]):
    """Owns the state machine; `applied` is called whenever the state has moved."""

    def __init__(
        self, state_machine: SessionLayer[C, R, S], node_id: NodeId, applied: Callable[[], None]
    ) -> None:
        self.open: dict[int, ResultFuture] = {}
        """Who waits for the result of a command, by the number of its ticket."""
        self.applier = Applier[C, R, S](
            state_machine, cast("Waiters", self), TraceMarks(node_id), self._done
        )
        self._machine = state_machine
        self._applied = applied
        self._snapshots = HandedSnapshots()
        self._futures: deque[list[ResultFuture | None] | None] = deque()
        self._numbers: list[int] = []
        self._asking: list[tuple[int, ResultFuture]] = []
        self.lateness_ms: deque[int] = deque([0], maxlen=_LOOKS)
        """How late the last turns of the application's loop were."""
        self._answer: asyncio.Future[AppliedPiece] | None = None

    async def run(self) -> None:
        """Apply until cancelled, or until the state machine fails."""
        await self.applier.run(cast("SnapshotStore", self._snapshots))

    def apply(self, last: LogIndex, handed: Sequence[Handed]) -> asyncio.Future[AppliedPiece]:
        """Apply a piece, up to and including the entry `last`; return the word for Raft."""
        for _, numbers in handed:
            if numbers is None:
                self._futures.append(None)
                continue
            asked = min(numbers) < 0
            self._futures.append(list(map(self._future if asked else self.open.get, numbers)))
            self._numbers += numbers
        return self._begin((LogIndex(self.applier.index + 1), last, [one.frame for one in handed]))

    def restore(self, meta: SnapshotMeta, path: Path, size: int) -> asyncio.Future[AppliedPiece]:
        """Replace the state by a snapshot."""
        self._snapshots.add(meta, path, size)
        return self._begin(meta)

    def capture(self, path: Path) -> Awaitable[None]:
        """Capture the state as it is; the answer comes when it is written to the path."""
        return _write(path, capture_state(self._machine, self.applier.index))

    def futures_for(self, frame: Frame) -> Sequence[ResultFuture | None] | None:
        """Return who waits for the entries of the next frame; as `Waiters` does."""
        return self._futures.popleft()

    def refuse(self, refused: Sequence[tuple[int, Exception]]) -> None:
        """These commands get no result here."""
        for number, error in refused:
            if (future := self.open.pop(number, None)) is not None:
                fail([future], error)

    def abandon(self, error: Exception) -> None:
        """Nothing more will be applied here."""
        fail(tuple(self.open.values()), error)
        self.open.clear()

    def _future(self, number: int) -> ResultFuture | None:
        """Return the future of a ticket, or one whose result Raft's process has asked for."""
        if number >= 0:
            return self.open.get(number)
        future: ResultFuture = asyncio.get_running_loop().create_future()
        self._asking.append((number, future))
        return future

    def _begin(self, work: Work) -> asyncio.Future[AppliedPiece]:
        self._answer = asyncio.get_running_loop().create_future()
        self.applier.add(work)
        return self._answer

    def _done(self, work: Work) -> None:
        for number in self._numbers:
            self.open.pop(number, None)
        self._numbers.clear()
        results = [_outcome(number, future) for number, future in self._asking]
        self._asking.clear()
        if self._answer is not None and not self._answer.done():
            machine = self._machine
            self._answer.set_result(AppliedPiece(machine.generation, machine.shift, results))
        self._applied()


def _outcome(number: int, future: ResultFuture) -> tuple[int, bool, Any]:
    error = future.exception()
    return (number, True, future.result()) if error is None else (number, False, error)


async def _write(path: Path, captured: Captured) -> None:
    """Write a captured state beside the loop.

    Raises:
        Failed: the disk refused, or the state machine could not write it.
    """

    def write() -> None:
        try:
            with path.open("xb") as file:
                path.chmod(0o600)
                write_snapshot(captured, file)
        except Exception as error:
            path.unlink(missing_ok=True)
            what = f"{type(error).__name__}: {error}"
            raise Failed(f"cannot write the snapshot {path}: {what}") from error

    await asyncio.to_thread(write)
