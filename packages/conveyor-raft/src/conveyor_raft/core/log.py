"""The in-memory log: the frames since the last compaction, and an index of their terms.

Replication, applying and elections read from here and never wait for the disk. As in etcd's
`MemoryStorage`, the whole retained log is in memory. Snapshots and the limits in `CoreOptions` keep
it small.

Entries are consecutive and terms never decrease. No operation iterates over entries. Terms are
looked up in a list with one (first index, term) pair per run of equal terms, so its size depends on
the number of leaders, not of entries.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.types import ZERO_ID, LogId, LogIndex, Term
from conveyor_raft.errors import InvariantViolation


class RaftLog:
    """The entries from `first_index` to `last_index`. `base` is the ID of the entry before.

    Compaction and loading keep whole frames, so `base` may be below the snapshot's index.
    """

    __slots__ = (
        "_ends",
        "_firsts",
        "_frames",
        "_run_firsts",
        "_run_terms",
        "base",
        "last_id",
        "last_index",
    )

    def __init__(self, base: LogId = ZERO_ID) -> None:
        """Create an empty log that follows the entry `base`."""
        self.base = base
        self.last_id = base
        self.last_index = base.index  # A copy of `last_id.index` for the hot path.
        self._frames: list[Frame] = []
        self._firsts: list[LogIndex] = []
        self._ends: list[int] = []  # The cumulative size at the end of each frame.
        self._run_firsts: list[LogIndex] = []
        self._run_terms: list[Term] = []

    @property
    def first_index(self) -> LogIndex:
        """The index of the first retained entry, which may not exist yet."""
        return LogIndex(self.base.index + 1)

    @property
    def last_timestamp_ms(self) -> int | None:
        """The timestamp of the last entry, if any is retained."""
        return self._frames[-1].timestamp_ms if self._frames else None

    @property
    def size(self) -> int:
        """The total size of the retained frames in bytes."""
        ends = self._ends
        return ends[-1] - ends[0] + self._frames[0].size if ends else 0

    def term_at(self, index: LogIndex) -> Term | None:
        """Return the term of a retained entry or of `base`, or else None."""
        if index == self.last_index:
            return self.last_id.term
        if self.base.index < index < self.last_index:
            return self._run_terms[bisect_right(self._run_firsts, index) - 1]
        return self.base.term if index == self.base.index else None

    def contains(self, entry: LogId) -> bool:
        """Return whether this entry is in the log or is its base."""
        return self.term_at(entry.index) == entry.term

    def first_of_term_at(self, index: LogIndex) -> LogIndex:
        """Return the first retained index that has the same term as a retained index."""
        run = bisect_right(self._run_firsts, index) - 1
        return max(self._run_firsts[run], self.first_index)

    def last_of_term(self, term: Term) -> LogIndex | None:
        """Return the last retained index whose entry has the term."""
        run = bisect_left(self._run_terms, term)
        if run == len(self._run_terms) or self._run_terms[run] != term:
            return None
        return self._run_end(run)

    def first_missing(self, frame: Frame) -> LogIndex:
        """Return the frame's first index that the log lacks or has with another term.

        If the log has the whole frame, this is the index after it.
        """
        first = frame.first_index
        if self.term_at(first) != frame.term or first == self.base.index:
            return first
        run = bisect_right(self._run_firsts, first) - 1
        return LogIndex(min(self._run_end(run), frame.last_index) + 1)

    def append(self, frame: Frame) -> None:
        """Add a frame that continues the log."""
        if frame.first_index != self.last_id.index + 1 or frame.term < self.last_id.term:
            raise InvariantViolation(f"{frame!r} does not continue a log that ends in {self}")
        if not self._run_terms or self._run_terms[-1] != frame.term:
            self._run_firsts.append(frame.first_index)
            self._run_terms.append(frame.term)
        self._ends.append((self._ends[-1] if self._ends else 0) + frame.size)
        self._frames.append(frame)
        self._firsts.append(frame.first_index)
        self.last_id = frame.last_id
        self.last_index = frame.last_index

    def truncate_from(self, index: LogIndex) -> None:
        """Delete the entry at the index and all after it."""
        if not self.base.index < index <= self.last_id.index:
            raise InvariantViolation(f"cannot truncate from {index} a log that is {self}")
        keep = bisect_left(self._firsts, index)
        cut = (
            self._frames[keep - 1] if keep and self._frames[keep - 1].last_index >= index else None
        )
        if cut is not None:
            keep -= 1
        del self._frames[keep:], self._firsts[keep:], self._ends[keep:]
        runs = bisect_left(self._run_firsts, index)
        del self._run_firsts[runs:], self._run_terms[runs:]
        self.last_id = self._frames[-1].last_id if self._frames else self.base
        self.last_index = self.last_id.index
        if cut is not None:
            self.append(cut.slice(cut.first_index, LogIndex(index - 1)))

    def compact(self, through: LogIndex) -> None:
        """Drop the frames that end at or before `through`, and move `base` to the last."""
        drop = bisect_right(self._firsts, through)
        if drop and self._frames[drop - 1].last_index > through:
            drop -= 1
        if not drop:
            return
        self.base = self._frames[drop - 1].last_id
        del self._frames[:drop], self._firsts[:drop], self._ends[:drop]
        runs = bisect_right(self._run_firsts, self.base.index + 1) - 1
        if not self._frames:
            runs = len(self._run_firsts)
        del self._run_firsts[:runs], self._run_terms[:runs]

    def bytes_after(self, index: LogIndex) -> int:
        """Return the size of the frames after the one that contains the index."""
        if not self._ends:
            return 0
        frame = bisect_right(self._firsts, index) - 1
        counted = self._ends[frame] if frame >= 0 else self._ends[0] - self._frames[0].size
        return self._ends[-1] - counted

    def frames(self, first: LogIndex, last: LogIndex, max_bytes: int | None = None) -> list[Frame]:
        """Return the frames for a range of retained entries, sliced at both ends.

        With `max_bytes`, stop before a frame that would exceed it, but return at least one.
        """
        if first > last:
            return []
        if not self.base.index < first <= last <= self.last_id.index:
            raise InvariantViolation(f"no entries {first}..{last} in a log that is {self}")
        at = bisect_right(self._firsts, first) - 1
        result: list[Frame] = []
        size = 0
        while first <= last:
            frame = self._frames[at]
            if first != frame.first_index or last < frame.last_index:
                frame = frame.slice(first, min(last, frame.last_index))
            size += frame.size
            if max_bytes is not None and size > max_bytes and result:
                break
            result.append(frame)
            first = LogIndex(frame.last_index + 1)
            at += 1
        return result

    def __str__(self) -> str:
        return f"{self.first_index}..{self.last_index} (term {self.last_id.term})"

    def _run_end(self, run: int) -> LogIndex:
        if run + 1 < len(self._run_firsts):
            return LogIndex(self._run_firsts[run + 1] - 1)
        return self.last_id.index
