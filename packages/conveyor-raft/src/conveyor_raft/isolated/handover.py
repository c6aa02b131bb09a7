"""The Raft process's side of applying: it forwards committed entries to the application.

One batch of bounded size is in flight at a time, and the next is sent once it is applied. A busy
application therefore delays only applying. Snapshots are captured between two batches. A failure of
the state machine stops the node.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import EntryKind
from conveyor_raft.isolated.link import Link
from conveyor_raft.machines.snapshotting import Captured
from conveyor_raft.requests.waiters import ResultFuture
from conveyor_raft.runtime.applier import Applier, Range, Work
from conveyor_raft.storage.snapshots import OpenSnapshot, SnapshotStore

_PIECE_BYTES = 1024 * 1024
_numbers = itertools.count(1)


class Ticket:
    """Represents, in the Raft process, a future that lives in the application process."""

    __slots__ = ("_refuse", "number")

    def __init__(self, number: int, refuse: Callable[[int, Exception], None]) -> None:
        self.number = number
        self._refuse = refuse

    def done(self) -> bool:
        """Return False. The application ignores outcomes that arrive too late."""
        return False

    def set_exception(self, error: Exception) -> None:
        """Tell the application that the command failed."""
        self._refuse(self.number, error)


class Handed(NamedTuple):
    """One frame of commands, with the recipient of each result in `numbers`.

    A positive number is a ticket, 0 means no recipient, and a negative number asks for the result
    to be sent back.
    """

    frame: Frame
    numbers: Sequence[int] | None


class AppliedPiece(NamedTuple):
    """The application's reply once a batch is applied."""

    generation: int
    shift: int
    results: Sequence[tuple[int, bool, Any]]
    """The requested results, as (number, succeeded, result or exception)."""


class StateMachineProxy:
    """A placeholder in the Raft process that has only the machine's name and version."""

    state = None

    def apply(self, entry: object) -> None:
        """Never called, because entries are applied in the application process."""
        raise NotImplementedError

    def snapshot(self) -> bytes:
        """Never called. See `apply`."""
        raise NotImplementedError

    def restore(self, data: bytes) -> None:
        """Never called. See `apply`."""
        raise NotImplementedError


class ForwardingApplier(Applier[Any, Any, Any]):
    """An `Applier` whose state machine is at the other end of the link."""

    def __init__(
        self, link: Link, directory: Path | None, report: Callable[[], None], *lane: Any
    ) -> None:
        """Create an applier that passes snapshots through files in `directory`, if given.

        `report` sends the current status to the application.
        """
        super().__init__(*lane)
        self.link = link
        self.directory = directory
        self._report = report

    async def restore(self, meta: SnapshotMeta, snapshots: SnapshotStore) -> None:
        """Send the current status, then have the application restore the snapshot."""
        self._report()
        with await snapshots.open(meta) as snapshot:
            async with as_file(snapshot, self.directory) as path:
                self._follow(await self.link.ask("restore", meta, path, snapshot.size))
        self.index = meta.index

    def capture(self) -> Awaitable[Captured]:
        """Have the application capture its state after the last batch that it was sent."""
        path = new_path(self.directory)
        return self._captured(path, self.link.ask("capture", path))

    async def _captured(self, path: Path, written: ResultFuture) -> Captured:
        await written

        def copy(file: BinaryIO) -> None:
            try:
                with path.open("rb") as source:
                    shutil.copyfileobj(source, file, _PIECE_BYTES)
            finally:
                path.unlink(missing_ok=True)

        return copy

    def add(self, work: Work) -> None:
        """Queue work from the core."""
        self._work.append(work)
        self._wake.set()

    async def _apply(self, work: Range) -> None:
        frames = work[2]
        local: dict[int, ResultFuture] = {}
        pieces = _pieces(frames)
        for number, piece in enumerate(pieces, start=1):
            handed = [Handed(frame, self._numbers(frame, local)) for frame in piece]
            last = frames if number == len(pieces) else piece
            self._follow(await self.link.ask("apply", last[-1].last_index, handed), local)

    def _numbers(self, frame: Frame, local: dict[int, ResultFuture]) -> list[int] | None:
        """Return the recipient numbers for a frame, adding this process's futures to `local`."""
        futures = self._waiters.futures_for(frame)
        if futures is None:
            return None
        try:
            return [cast("Ticket", future).number for future in futures]
        except AttributeError:  # A caller in this process is waiting too.
            pass
        numbers = []
        for future in futures:
            waiting: object = future
            if isinstance(waiting, Ticket):
                numbers.append(waiting.number)
            else:
                number = -next(_numbers)
                local[number] = future
                numbers.append(number)
        return numbers

    def _follow(self, done: AppliedPiece, local: dict[int, ResultFuture] | None = None) -> None:
        self.state_machine.follow(done.generation, done.shift)
        for number, well, content in done.results:
            future = (local or {}).pop(number)
            if not future.done():
                if well:
                    future.set_result(content)
                else:
                    future.set_exception(content)


def _pieces(frames: Sequence[Frame]) -> list[list[Frame]]:
    """Split the command frames into batches of bounded size. There is always at least one."""
    pieces: list[list[Frame]] = [[]]
    size = 0
    for frame in frames:
        if frame.kind is not EntryKind.COMMAND:
            continue
        if pieces[-1] and size + frame.size > _PIECE_BYTES:
            pieces.append([])
            size = 0
        pieces[-1].append(frame)
        size += frame.size
    return pieces


def new_path(directory: Path | None) -> Path:
    """Return an unused path. Leftovers in a data directory are deleted at startup."""
    name = f"handed-{os.getpid()}-{next(_numbers)}.tmp"
    return (directory or Path(tempfile.gettempdir())) / name


@asynccontextmanager
async def as_file(snapshot: OpenSnapshot, directory: Path | None) -> AsyncIterator[Path]:
    """Yield a path from which another process can read the snapshot."""
    name = getattr(snapshot.file, "name", None)
    if isinstance(name, str) and Path(name).is_absolute():
        yield Path(name)
        return
    path = new_path(directory)
    try:
        await asyncio.to_thread(_write, path, snapshot.file)
        yield path
    finally:
        path.unlink(missing_ok=True)


def _write(path: Path, source: BinaryIO) -> None:
    with path.open("xb") as file:
        path.chmod(0o600)
        shutil.copyfileobj(source, file, _PIECE_BYTES)


async def as_copy(snapshot: OpenSnapshot, directory: Path | None) -> Path:
    """Copy a snapshot and return the path. The reader must delete the file."""
    path = new_path(directory)
    await asyncio.to_thread(_write, path, snapshot.file)
    return path
