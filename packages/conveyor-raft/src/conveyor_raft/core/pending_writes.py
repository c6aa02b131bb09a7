"""Tracks which changes are durable, in flight or still to be written.

This is the only module that knows the order between the disk and everything else. Changes
accumulate in a pending write, `take_write` numbers and issues it, and `written` reports its
completion.

Invariants:

* Completions refer to write IDs, never to indexes, which avoids the ABA problem. A late completion
  of entries that were since truncated must not mark their replacements as durable. So each write in
  flight records how far its entries are still valid, and a truncation lowers that.
* A promise to another node waits for the write that contains everything pending at that time
  (`barrier`). A reply that reveals only the term waits only for the term (`term_barrier`).
"""

from __future__ import annotations

from collections import deque

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import HardState, LogIndex
from conveyor_raft.errors import InvariantViolation


class PendingWrites:
    """The write state of one node. The current log is durable up to `durable_index`."""

    __slots__ = (
        "_completed",
        "_frames",
        "_handed_index",
        "_hard_state",
        "_in_flight",
        "_next_id",
        "_snapshot",
        "_term_write_id",
        "_truncate_from",
        "durable_index",
    )

    def __init__(self, durable_index: LogIndex) -> None:
        """Start with a log that is durable up to `durable_index` and no pending writes."""
        self.durable_index = durable_index
        self._handed_index = durable_index  # The highest index that may be on disk.
        self._in_flight: deque[tuple[int, LogIndex]] = deque()  # (write ID, last valid index)
        self._next_id = 1
        self._completed = 0
        self._term_write_id = 0
        self._hard_state: HardState | None = None
        self._snapshot: SnapshotMeta | None = None
        self._truncate_from: LogIndex | None = None
        self._frames: list[Frame] = []

    @property
    def is_dirty(self) -> bool:
        """Whether there are changes that have not been issued as a write."""
        return (
            bool(self._frames)
            or self._hard_state is not None
            or self._truncate_from is not None
            or self._snapshot is not None
        )

    def barrier(self) -> int:
        """Return the ID of the write that makes all current state durable, or 0 if it is."""
        if self.is_dirty:
            return self._next_id
        last = self._next_id - 1
        return last if last > self._completed else 0

    def term_barrier(self) -> int:
        """Return the ID of the write that makes the term and vote durable, or 0 if they are."""
        return self._term_write_id if self._term_write_id > self._completed else 0

    def is_durable(self, write_id: int) -> bool:
        """Whether the write has been reported durable."""
        return write_id <= self._completed

    def set_hard_state(self, hard_state: HardState) -> None:
        """Add the term and the vote to the pending write."""
        self._hard_state = hard_state
        self._term_write_id = self._next_id

    def append(self, frame: Frame) -> None:
        """Add a frame to the pending write."""
        self._frames.append(frame)

    def truncate_from(self, index: LogIndex) -> None:
        """Delete the entries from `index` on, whether pending, in flight or durable."""
        frames = self._frames
        while frames and frames[-1].first_index >= index:
            frames.pop()
        if frames and frames[-1].last_index >= index:
            frames[-1] = frames[-1].slice(frames[-1].first_index, LogIndex(index - 1))
        if index <= self._handed_index:
            previous = self._truncate_from
            self._truncate_from = index if previous is None else min(previous, index)
        standing = LogIndex(index - 1)
        self.durable_index = min(self.durable_index, standing)
        self._in_flight = deque((write, min(last, standing)) for write, last in self._in_flight)

    def install(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log with a received snapshot."""
        self._snapshot = snapshot
        self.truncate_from(LogIndex(1))

    def take_write(self, last_index: LogIndex) -> Write | None:
        """Issue the pending changes as a write. `last_index` is the end of the log."""
        if not self.is_dirty:
            return None
        write = Write(
            self._next_id,
            self._hard_state,
            self._snapshot,
            self._truncate_from,
            tuple(self._frames),
        )
        self._in_flight.append((self._next_id, last_index))
        self._handed_index = last_index
        self._next_id += 1
        self._hard_state = self._snapshot = self._truncate_from = None
        self._frames = []
        return write

    def written(self, write_id: int) -> None:
        """Mark all writes up to `write_id` as durable. Old or repeated reports are ignored."""
        if write_id >= self._next_id:
            raise InvariantViolation(
                f"write {write_id} was reported durable, but the latest is {self._next_id - 1}"
            )
        while self._in_flight and self._in_flight[0][0] <= write_id:
            self._completed, standing = self._in_flight.popleft()
            self.durable_index = max(self.durable_index, standing)
