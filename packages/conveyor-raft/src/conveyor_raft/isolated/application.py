"""The application side of applying: the state machine and the proposers' futures.

The state changes only on the application's event loop, in the order in which the Raft process sends
the entries. Each proposer gets its result as its entry is applied, or an error if the entry will
never be applied here.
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
    """A read-only snapshot store for files that the Raft process provides."""

    def __init__(self) -> None:
        self._paths: dict[LogIndex, tuple[Path, int]] = {}

    def add(self, meta: SnapshotMeta, path: Path, size: int) -> None:
        """Register the path of a snapshot that is about to be restored."""
        self._paths[meta.index] = path, size

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Open a snapshot, which the Raft process has already verified."""
        path, size = self._paths.pop(meta.index)
        return OpenSnapshot(await asyncio.to_thread(path.open, "rb"), size, b"")


class Application(Generic[C, R, S]):
    """Owns the state machine, and calls `applied` whenever the state has advanced."""

    def __init__(
        self, state_machine: SessionLayer[C, R, S], node_id: NodeId, applied: Callable[[], None]
    ) -> None:
        self.open: dict[int, ResultFuture] = {}
        """The futures of pending commands, by ticket number."""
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
        """The lag of the application's event loop in the most recent checks."""
        self._answer: asyncio.Future[AppliedPiece] | None = None

    async def run(self) -> None:
        """Apply entries until canceled or until the state machine fails."""
        await self.applier.run(cast("SnapshotStore", self._snapshots))

    def apply(self, last: LogIndex, handed: Sequence[Handed]) -> asyncio.Future[AppliedPiece]:
        """Apply a batch that ends at `last`, and return the reply for the Raft process."""
        for _, numbers in handed:
            if numbers is None:
                self._futures.append(None)
                continue
            asked = min(numbers) < 0
            self._futures.append(list(map(self._future if asked else self.open.get, numbers)))
            self._numbers += numbers
        return self._begin((LogIndex(self.applier.index + 1), last, [one.frame for one in handed]))

    def restore(self, meta: SnapshotMeta, path: Path, size: int) -> asyncio.Future[AppliedPiece]:
        """Replace the state with a snapshot."""
        self._snapshots.add(meta, path, size)
        return self._begin(meta)

    def capture(self, path: Path) -> Awaitable[None]:
        """Capture the current state. The result completes once it is written to `path`."""
        return _write(path, capture_state(self._machine, self.applier.index))

    def futures_for(self, frame: Frame) -> Sequence[ResultFuture | None] | None:
        """Return the futures for the next frame, like `Waiters.futures_for`."""
        return self._futures.popleft()

    def refuse(self, refused: Sequence[tuple[int, Exception]]) -> None:
        """Fail the futures of commands that will get no result."""
        for number, error in refused:
            if (future := self.open.pop(number, None)) is not None:
                fail([future], error)

    def abandon(self, error: Exception) -> None:
        """Fail all pending futures because the node is stopping."""
        fail(tuple(self.open.values()), error)
        self.open.clear()

    def _future(self, number: int) -> ResultFuture | None:
        """Return a ticket's future, or a new one for a result that the Raft process wants."""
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
    """Write a captured state in a thread.

    Raises:
        Failed: The write or the state machine's writer failed.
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
