"""Applies committed entries to the state machine and delivers the results.

Entries are applied in order on the event loop. The applier yields every few milliseconds, so that a
long run of entries does not delay heartbeats. Shorter runs are applied inline, because waking a
task costs more than most commands.

`CommandRejected` is a normal result. Any other exception from the state machine stops the node,
because the other nodes may not have failed in the same way.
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
"""The maximum number of entries applied between two clock reads.

A clock read costs about as much as a cheap entry. The stride starts at one and doubles while the
time slice lasts.
"""
_FAILURES = (Exception, asyncio.CancelledError)
"""The exceptions that count as a state machine failure.

`CancelledError` is included because a state machine can get it from a canceled future even though
the node was not canceled.
"""

Range = tuple[LogIndex, LogIndex, list[Frame]]
"""The first index, the last index and the frames that contain them."""
Work = SnapshotMeta | Range


class Applier(Generic[C, R, S]):
    """Owns the state machine, and calls `done` with each completed piece of work."""

    def __init__(
        self,
        state_machine: SessionLayer[C, R, S],
        waiters: Waiters,
        marks: TraceMarks,
        done: Callable[[Work], None],
    ) -> None:
        self.state_machine = state_machine
        self.index = LogIndex(0)
        """The index of the last completely applied entry."""
        self._waiters = waiters
        self._marks = marks
        self._done = done
        # The core issues new work only when the previous work is done, so this holds at most one
        # snapshot and one range.
        self._work: deque[Work] = deque()
        self._begun: Iterator[None] | None = None
        """The remainder of the first range, if `add` started it inline."""
        self._since_ns = 0
        self._wake = asyncio.Event()

    @property
    def idle(self) -> bool:
        """Whether no work is queued or in progress."""
        return not self._work

    async def restore(self, meta: SnapshotMeta, snapshots: SnapshotStore) -> None:
        """Restore the state machine from a snapshot.

        Raises:
            InvariantViolation: The state machine failed to restore it.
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
                    f"the state machine cannot restore the snapshot at index {meta.index} "
                    f"({type(error).__name__}: {error}); the snapshot is intact, so fix `restore` "
                    "or run the release that wrote it, and restart the node"
                ) from error
        self.index = meta.index

    def capture(self) -> Captured | Awaitable[Captured]:
        """Capture the current state. The applier must be idle.

        Raises:
            InvariantViolation: The state machine failed.
        """
        return capture_state(self.state_machine, self.index)

    def add(self, work: Work) -> None:
        """Start work from the core inline, and queue what does not fit in one time slice."""
        if not self._work and not isinstance(work, SnapshotMeta):
            self._begun = self._begin(work)
            if self._begun is None:
                return
        self._work.append(work)
        self._wake.set()

    async def run(self, snapshots: SnapshotStore) -> None:
        """Process queued work until canceled or until the state machine fails."""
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
        """Apply a range for one time slice. Return the remaining steps, or None if done."""
        steps = self._steps(work[2])
        self._since_ns = time.time_ns() if self._marks.open else 0
        for _ in steps:
            return steps
        self._end(work)
        return None

    async def _apply(self, work: Range) -> None:
        """Apply the rest of a range, yielding to the event loop between time slices."""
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
        """Apply the frames, yielding at the end of each time slice."""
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
                        self.index = LogIndex(index)  # A caller with a result may read this.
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
        """Apply one frame in batches, yielding after each."""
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
                where = f"entries {first} to {first + len(batch) - 1}"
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
    """Capture the state, which is at `index`.

    Raises:
        InvariantViolation: The state machine failed.
    """
    try:
        return state_machine.snapshot()
    except _FAILURES as error:
        raise InvariantViolation(
            f"the state machine failed to take a snapshot at index {index} "
            f"({type(error).__name__}: {error}); fix its `snapshot`, which must return bytes or a "
            "function that writes them, and restart the node"
        ) from error


def _broken(where: str, error: BaseException) -> InvariantViolation:
    return InvariantViolation(
        f"the state machine failed at {where} ({type(error).__name__}: {error}), so its state may "
        "differ from that of the other nodes; fix the state machine and restart the node"
    )
