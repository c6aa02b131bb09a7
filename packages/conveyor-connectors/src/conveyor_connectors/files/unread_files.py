"""Holds the watermark back for the files that a bounded source has yet to read."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from conveyor_connectors.files.batches import Batch
from conveyor_connectors.files.history import PAGE_FILES, Candidate, Entry
from conveyor_sdk.source_events import LOWEST_WATERMARK_LIMIT, NO_WATERMARK_LIMIT, WatermarkLimit

FILES_MAX = PAGE_FILES - 1
"""More files are not inspected, because that would delay the first row for too long."""

KnownTimes = dict[tuple[str, str], int]
"""The first event times of files, by name and version."""

_log = logging.getLogger("conveyor_connectors.files")


class UnreadFiles:
    """The files that one open partition has not started.

    Args:
        first_time: Inspects the file with a name.
        known: The results of earlier inspections, because each checkpoint reopens the partition.
        threads: How many files to inspect at once.
    """

    def __init__(self, first_time: Callable[[str], int], known: KnownTimes, threads: int) -> None:
        self._first_time, self._known, self._threads = first_time, known, threads
        self._stack: list[tuple[Entry | Candidate, int]] | None = None
        """Each file with the earliest time from it on, the next file last. None until inspected."""
        self._reported = NO_WATERMARK_LIMIT

    def inspect(self, files: Sequence[Entry | Candidate]) -> None:
        """Find the first event times of the files that will be read in this order. It blocks."""
        self._stack, earliest = [], NO_WATERMARK_LIMIT
        if len(files) > FILES_MAX:
            _log.warning(
                "more than %d files are unread, so the watermark assumes that their names sort by "
                "event time. If they do not, raise the source's maxOutOfOrderness",
                FILES_MAX,
            )
            return
        later, known = files[:0:-1], KnownTimes()
        pool = ThreadPoolExecutor(self._threads, thread_name_prefix="files")
        try:
            for one, time in zip(later, pool.map(self._time_of, later), strict=True):
                self._stack.append((one, earliest := min(earliest, time)))
                if time == LOWEST_WATERMARK_LIMIT:
                    break  # The files before it cannot lower the limit.
                known[one.file.name, one.file.version] = time
        finally:
            pool.shutdown(cancel_futures=True)
        self._known.clear()
        self._known.update(known)

    def limit_for(self, batch: Batch) -> WatermarkLimit | None:
        """Return the next batch's limit if it is new. It covers the files that start there too."""
        limit = LOWEST_WATERMARK_LIMIT if self._stack is None else NO_WATERMARK_LIMIT
        offsets = [int(piece.places[0]) for piece in batch.pieces if len(piece.places)]
        if self._stack:
            limit = self._stack[-1][1]
        while self._stack and _has_started(self._stack[-1][0], batch, offsets):
            self._stack.pop()
        if not offsets or limit == self._reported:
            return None
        self._reported = limit
        return WatermarkLimit(offsets[0], limit)

    def _time_of(self, one: Entry | Candidate) -> int:
        time = self._known.get((one.file.name, one.file.version))
        return self._first_time(one.file.name) if time is None else time


def _has_started(one: Entry | Candidate, batch: Batch, offsets: Sequence[int]) -> bool:
    if isinstance(one, Entry):
        return bool(batch.seen or (offsets and one.first <= offsets[-1]))
    return bool(batch.seen) and os.fsencode(one.file.name) <= os.fsencode(batch.seen[-1].name)
