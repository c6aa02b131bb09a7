"""A reader that polls the destination during writes, to detect dirty reads.

A sink stamps each row with a random number per call. A row of an aborted transaction therefore
differs from the row of the next attempt, and the reader notices that it disappeared.
"""

from __future__ import annotations

from collections.abc import Sequence

from harness.crash.account import PARTITIONS, RECORD_BYTES, add_up


class ConcurrentReader:
    """The rows seen in a destination so far.

    Args:
        count: Records per partition.

    Attributes:
        counters: The counts of all rows ever seen; see `add_up`.
        gone: Rows that later disappeared or changed.
        twice: The largest number of duplicates in one poll.
        midway: The number of polls that found some records, but not all.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._seen: set[bytes] = set()
        self.counters = bytearray(len(PARTITIONS) * count + 1)
        self.gone: set[bytes] = set()
        self.twice = 0
        self.midway = 0

    def see(self, rows: Sequence[bytes]) -> None:
        """Record the result of one poll."""
        now = set(rows)
        self.gone |= self._seen - now
        add_up(now - self._seen, self.counters, self._count)
        self._seen |= now
        self.twice = max(self.twice, len(rows) - len({row[:RECORD_BYTES] for row in now}))
        self.midway += 0 < len(rows) < len(PARTITIONS) * self._count
