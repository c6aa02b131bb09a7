"""One pipeline's dead letters on disk: append-only segments, and marks.

A torn tail, left by a crash during an append, is truncated when the log is next opened. Those
entries were never reported as stored. Numbers are never reused, so the newest segment remains as an
empty file when all dead letters are gone.

No file stays open between appends, because a sidecar may hold dead letters of any number of
pipelines.

A segment's modification time is that of its newest entry, by the store's `AgeClock`. The file
`keep` holds the last known retention period in milliseconds, because dead letters can outlive their
pipeline.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import IO

from conveyor_sidecar.dead_letters.dead_letter import count_entries, segment_name, segments
from conveyor_sidecar.dead_letters.edits import Edits
from conveyor_sidecar.dead_letters.marks import Marks
from conveyor_sidecar.dead_letters.table_letters import RowLetters, TableSizes
from conveyor_sidecar.identity import sync_directory

KEEP_MS = 7 * 24 * 3600 * 1000
"""The default retention period."""
_SEGMENT_BYTES_MAX = 16 * 1024 * 1024


class DeadLetterLog:
    """One pipeline's segments. Methods block; the store calls them serially in a thread.

    Attributes:
        next_number: The number of the next dead letter.
        marks: Which dead letters were removed or redriven.
        edits: The dead letters that an operator has edited.
        tables: The numbers of rows of the dead letters that are tables.
        row_letters: The recent dead letters that are rows of tables.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._newest: Path | None = None  # The segment to append to; None starts a new one.
        self._sizes: dict[Path, int] = {}
        directory.mkdir(parents=True, exist_ok=True)
        sync_directory(directory.parent)
        for path in segments(directory):
            self._sizes[path] = path.stat().st_size
        self.next_number = 0
        if self._sizes:
            last = max(self._sizes)
            count, good = count_entries(last)
            self.next_number = int(last.stem) + count
            if good < self._sizes[last]:
                os.truncate(last, good)
                self._sizes[last] = good
        self.marks = Marks(directory / "marks", self._first)
        self.tables = TableSizes(directory / "rows", range(self._first, self.next_number))
        self.row_letters = RowLetters()
        self.edits = Edits(directory)
        self.edits.prune(self.has)
        self._keep = directory / "keep"
        self._keep_ms = _number(self._keep)

    @property
    def letters_kept(self) -> int:
        """The number of stored dead letters, computed without reading the segments.

        A table counts as its rows.
        """
        letters = self.next_number - self._first - len(self.marks.gone)
        return letters + self.tables.further_rows(self.has)

    def has(self, number: int) -> bool:
        """Return whether a dead letter is still stored."""
        return self._first <= number < self.next_number and number not in self.marks.gone

    @property
    def bytes_kept(self) -> int:
        """The total size of the segments and edits."""
        return sum(self._sizes.values()) + sum(self.edits.sizes.values())

    @property
    def segments(self) -> list[Path]:
        """The segment files, oldest first."""
        return [self._path(number) for number in self._numbers()]

    def expire(self, now_ms: int, keep_ms: int | None) -> int:
        """Delete the segments whose newest entry has expired, and return how many.

        Args:
            now_ms: The time on the store's clock.
            keep_ms: The retention period, or None for the last known one.
        """
        oldest_ms = now_ms - (keep_ms or self._keep_ms or KEEP_MS)
        gone = [path for path, size in self._sizes.items() if size and dated_ms(path) < oldest_ms]
        self._unlink(gone)
        return len(gone)

    def keep_for(self, keep_ms: int) -> None:
        """Store the pipeline's retention period durably."""
        if keep_ms != self._keep_ms:
            self._remember(keep_ms)

    def move_dates(self, ahead_ms: int, now_ms: int) -> None:
        """Move all segment dates forward by `ahead_ms`, but not past `now_ms`."""
        for path in self.segments:
            date_file(path, min(dated_ms(path) + ahead_ms, now_ms))

    def remove(self, numbers: Iterable[int]) -> None:
        """Remove dead letters, deleting segments that have none left."""
        wanted = set(numbers)
        starts = [*self._numbers(), self.next_number]
        empty = [
            first
            for first, end in pairwise(starts)
            if end > first and all(n in wanted or n in self.marks.gone for n in range(first, end))
        ]
        # Free space first, because writing a mark needs some and the disk may be full.
        self._unlink([self._path(first) for first in empty])
        self.marks.remove(number for number in wanted if self._first <= number < self.next_number)
        self.edits.prune(self.has)

    def append(self, blob: bytes, count: int, now_ms: int) -> None:
        """Append and fsync. On failure, abandon the segment at its last good length."""
        if self._newest is not None and self._sizes[self._newest] >= _SEGMENT_BYTES_MAX:
            self._newest = None
        path = self._newest or self._path(self.next_number)
        with path.open("ab" if self._newest else "wb", buffering=0) as writer:
            if self._newest is None:
                sync_directory(self._directory)
                self._newest, self._sizes[path] = path, 0
            try:
                _write_all(writer, blob)
                with suppress(OSError):  # If unsupported, the time of the write applies.
                    date_file(path, now_ms)
                os.fsync(writer.fileno())
            except OSError:
                self._abandon(path, writer)
                raise
        self._sizes[path] += len(blob)
        self.next_number += count

    @property
    def _first(self) -> int:
        """The lowest number that may still be stored."""
        return min(self._numbers(), default=self.next_number)

    def _numbers(self) -> list[int]:
        """Return the first number of each segment, in ascending order."""
        return sorted(int(path.stem) for path in self._sizes)

    def _path(self, number: int) -> Path:
        return self._directory / segment_name(number)

    def _unlink(self, paths: list[Path]) -> None:
        if not paths:
            return
        if max(self._sizes) in paths:
            self._newest = None
            self._hold_number()
        for path in paths:
            path.unlink(missing_ok=True)
            del self._sizes[path]
        sync_directory(self._directory)
        self.marks.forget(self._first)
        self.tables.forget(self._first)
        self.edits.prune(self.has)

    def _remember(self, keep_ms: int) -> None:
        fresh = self._keep.with_suffix(".new")
        with fresh.open("w") as handle:
            handle.write(f"{keep_ms}\n")
            handle.flush()
            os.fsync(handle.fileno())
        fresh.replace(self._keep)
        sync_directory(self._directory)
        self._keep_ms = keep_ms

    def _hold_number(self) -> None:
        """Create an empty segment, whose name preserves the next number."""
        newest = self._path(self.next_number)
        newest.touch()
        self._sizes[newest] = 0

    def _abandon(self, path: Path, writer: IO[bytes]) -> None:
        """Truncate a segment after a failed write or fsync, and stop appending to it."""
        good, self._newest = self._sizes[path], None
        try:
            os.ftruncate(writer.fileno(), good)
        except OSError:
            # The bad tail is truncated at the next start. Skip a number, so that the next segment
            # gets a different name.
            self.next_number += 1
        if good == 0:
            path.unlink(missing_ok=True)
            del self._sizes[path]
            self._hold_number()


def _number(path: Path) -> int | None:
    """Return the number stored in a file, or None if there is none."""
    text = path.read_bytes().strip() if path.exists() else b""
    return int(text) if text.isdigit() else None


def dated_ms(path: Path) -> int:
    """Return a file's modification time in Unix milliseconds."""
    return path.stat().st_mtime_ns // 1_000_000


def date_file(path: Path, at_ms: int) -> None:
    """Set a file's modification time, in Unix milliseconds."""
    os.utime(path, ns=(at_ms * 1_000_000, at_ms * 1_000_000))


def _write_all(handle: IO[bytes], blob: bytes) -> None:
    """Write all bytes, repeating the short writes that a nearly full disk can cause."""
    view = memoryview(blob)
    while view:
        written = handle.write(view)
        if not written:
            raise OSError("no bytes could be written")
        view = view[written:]
