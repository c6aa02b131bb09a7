"""Somebody who reads the target while it is written, and believes every row.

A sink stamps each row with a number that it draws for the call. So a row of a transaction that is
abandoned is not the one that the next attempt writes, and whoever has seen it misses it for good.
"""

from __future__ import annotations

from collections.abc import Sequence

from harness.crash.account import PARTITIONS, RECORD_BYTES, add_up


class ConcurrentReader:
    """What was seen of a target so far.

    Args:
        count: Records in each partition.

    Attributes:
        counters: Of all rows that were ever seen; see `add_up`.
        gone: Rows that were seen, and later were not there, or not the same.
        twice: The most rows of one look that were of a record which it had already.
        midway: Looks that found some records, and not all.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._seen: set[bytes] = set()
        self.counters = bytearray(len(PARTITIONS) * count + 1)
        self.gone: set[bytes] = set()
        self.twice = 0
        self.midway = 0

    def see(self, rows: Sequence[bytes]) -> None:
        """Take all rows that are there at one moment."""
        now = set(rows)
        self.gone |= self._seen - now
        add_up(now - self._seen, self.counters, self._count)
        self._seen |= now
        self.twice = max(self.twice, len(rows) - len({row[:RECORD_BYTES] for row in now}))
        self.midway += 0 < len(rows) < len(PARTITIONS) * self._count
