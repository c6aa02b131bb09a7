"""The apply lane: committed entries into the state machine, results to whoever waits.

Rules kept: entries are applied in order, one at a time, on the event loop; after a few milliseconds
the loop gets its turn, so that a long run of entries delays no heartbeat. What takes less is
applied while it is handed over, because a task that wakes up for it costs more than most commands.
A `CommandRejected` is a result like any other. Every other exception of the state machine ends the
node: nobody can say whether the other nodes would have failed in the same place.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Generic, TypeVar

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import EntryKind, LogIndex
from conveyor_raft.errors import CommandRejected, InvariantViolation
from conveyor_raft.machines.base import Entry
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.snapshotting import Captured, restorer
from conveyor_raft.observability.telemetry import TraceMarks
from conveyor_raft.requests.waiters import ResultFuture, Waiters
from conveyor_raft.storage.snapshots import SnapshotStore

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

_SLICE_SECONDS = 0.002
_BATCH_ENTRIES = 256
_STRIDE_ENTRIES_MAX = 32
"""So many entries at most are applied between two looks at the clock; each look costs about as much
as a cheap entry. It begins with one, and doubles as long as there is time left."""
_FAILURES = (Exception, asyncio.CancelledError)
"""Of a state machine. One that asks a cancelled future has failed, and nobody has cancelled the
node."""

Range = tuple[LogIndex, LogIndex, list[Frame]]
"""The first entry, the last one, and the frames that hold them."""
Work = SnapshotMeta | Range


class Applier(Generic[C, R, S]):
    """Owns the state machine. `done` is called after each piece of work, with that work."""

    def __init__(
        self,
        state_machine: SessionLayer[C, R, S],
        waiters: Waiters,
        marks: TraceMarks,
        done: Callable[[Work], None],
    ) -> None:
        self.state_machine = state_machine
        self.index = LogIndex(0)
        """What the state stands at; an entry that is being applied is not counted yet."""
        self._waiters = waiters
        self._marks = marks
        self._done = done
        # The core hands out the next work when this one is done: at most an install and a range.
        self._work: deque[Work] = deque()
        self._begun: Iterator[None] | None = None
        """What is left of the first range, if that was begun while it was handed over."""
        self._since_ns = 0
        self._wake = asyncio.Event()

    @property
    def idle(self) -> bool:
        """Whether the state machine is between two entries, with nothing to do."""
        return not self._work

    async def restore(self, meta: SnapshotMeta, snapshots: SnapshotStore) -> None:
        """Put the state machine where the snapshot was taken.

        Raises:
            InvariantViolation: it does not take the snapshot.
        """
        with await snapshots.open(meta) as snapshot:
            restore_from = restorer(self.state_machine)
            try:
                if restore_from is not None:
                    await asyncio.to_thread(restore_from, snapshot.file)
                else:
                    self.state_machine.restore(await asyncio.to_thread(snapshot.file.read))
            except Exception as error:
                raise InvariantViolation(
                    f"the state machine cannot restore the snapshot of entry {meta.index}"
                    f" ({type(error).__name__}: {error}). Its bytes are whole: correct `restore`,"
                    " or run the release that wrote them, and start the node again"
                ) from error
        self.index = meta.index

    def capture(self) -> Captured | Awaitable[Captured]:
        """Capture the state as it is now; the applier must be idle.

        Raises:
            InvariantViolation: the state machine has failed.
        """
        return capture_state(self.state_machine, self.index)

    def add(self, work: Work) -> None:
        """Do what the core has handed out, or queue what is left of it after a moment."""
        if not self._work and not isinstance(work, SnapshotMeta):
            self._begun = self._begin(work)
            if self._begun is None:
                return
        self._work.append(work)
        self._wake.set()

    async def run(self, snapshots: SnapshotStore) -> None:
        """Work until cancelled, or until the state machine fails."""
        while True:
            while not self._work:
                self._wake.clear()
                await self._wake.wait()
            work = self._work[0]
            if isinstance(work, SnapshotMeta):
                await self.restore(work, snapshots)
                self._work.popleft()
                self._done(work)
            else:
                await self._apply(work)
                self._work.popleft()
                self._end(work)

    def _begin(self, work: Range) -> Iterator[None] | None:
        """Apply the first entries of a range; return the rest, or None if there is none."""
        steps = self._steps(work[2])
        self._since_ns = time.time_ns() if self._marks.open else 0
        for _ in steps:
            return steps
        self._end(work)
        return None

    async def _apply(self, work: Range) -> None:
        """Apply a range, or what is left of it, and let the loop have its turns."""
        steps, self._begun = self._begun, None
        if steps is None:
            steps, self._since_ns = self._steps(work[2]), time.time_ns()
        else:
            await asyncio.sleep(0)
        for _ in steps:
            await asyncio.sleep(0)

    def _end(self, work: Range) -> None:
        first, last, _ = work
        self.index = last
        if self._marks.open:
            self._marks.applied(first, last, self._since_ns or time.time_ns())
        self._done(work)

    def _steps(self, frames: list[Frame]) -> Iterator[None]:
        """Apply the frames; yield whenever the loop should have its turn."""
        clock = time.monotonic
        until = clock() + _SLICE_SECONDS
        machine = self.state_machine
        for frame in frames:
            futures = self._waiters.futures_for(frame)
            if frame.kind is not EntryKind.COMMAND:
                continue
            if machine.apply_batch is not None:
                for _ in self._apply_batches(frame, futures, machine.apply_batch):
                    if clock() > until:
                        yield
                        until = clock() + _SLICE_SECONDS
                continue
            steps, stride = machine.apply_frame(frame, futures), 1
            try:
                index = next(steps, None)
                while index is not None:
                    if clock() > until:
                        self.index = LogIndex(index)  # whoever has an outcome may ask for it
                        yield
                        until, stride = clock() + _SLICE_SECONDS, 1
                    index = steps.send(stride)
                    stride = min(2 * stride, _STRIDE_ENTRIES_MAX)
            except StopIteration:
                continue
            except _FAILURES as error:
                raise _broken(f"entry {machine.reached}", error) from error

    def _apply_batches(
        self,
        frame: Frame,
        futures: Sequence[ResultFuture | None] | None,
        apply_batch: Callable[[Sequence[Entry[Any]]], Sequence[Any]],
    ) -> Iterator[None]:
        """Apply one frame in batches; the loop may have a turn after each."""
        decode = self.state_machine.decode_command
        payloads = list(frame.payloads())
        for start in range(0, len(payloads), _BATCH_ENTRIES):
            first = frame.first_index + start
            batch = payloads[start : start + _BATCH_ENTRIES]
            try:
                entries = [
                    Entry(index, frame.term, frame.timestamp_ms, decode(payload))
                    for index, payload in enumerate(batch, first)
                ]
                outcomes = apply_batch(entries)
            except _FAILURES as error:
                where = f"the entries {first} to {first + len(batch) - 1}"
                raise _broken(where, error) from error
            if futures is not None:
                for future, outcome in zip(futures[start:], outcomes, strict=False):
                    if future is None or future.done():
                        continue
                    if isinstance(outcome, CommandRejected):
                        future.set_exception(outcome)
                    else:
                        future.set_result(outcome)
            self.index = LogIndex(first + len(batch) - 1)
            yield


def capture_state(state_machine: SessionLayer[Any, Any, Any], index: LogIndex) -> Captured:
    """Return the state after the entry at the index.

    Raises:
        InvariantViolation: the state machine has failed.
    """
    try:
        return state_machine.snapshot()
    except _FAILURES as error:
        raise InvariantViolation(
            f"the state machine failed to give a snapshot at entry {index}"
            f" ({type(error).__name__}: {error}). Correct its `snapshot`, which returns bytes"
            " or a function that writes them, and start the node again"
        ) from error


def _broken(where: str, error: BaseException) -> InvariantViolation:
    return InvariantViolation(
        f"the state machine failed at {where} ({type(error).__name__}: {error}); its state is no"
        " longer that of the other nodes. Correct the state machine and start the node again"
    )
