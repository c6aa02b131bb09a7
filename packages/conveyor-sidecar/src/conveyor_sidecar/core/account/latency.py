"""A histogram of end-to-end latency. All sidecars use the same buckets, so histograms add up."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field

_DECADE = (10, 11, 12, 13, 14, 16, 18, 20, 22, 25, 28, 32, 36, 40, 45, 50, 56, 63, 71, 80, 90)
BOUNDS_MS = (*range(1, 10), *(bound * 10**power for power in range(8) for bound in _DECADE))
"""Inclusive upper bounds, less than 15% apart from 10 ms. The last (ten days) takes the rest."""
_LAST = len(BOUNDS_MS) - 1


@dataclass(slots=True)
class LatencyHistogram:
    """The times from reading a batch until its acknowledgement, weighted by its records.

    Attributes:
        records: The number of records in each bucket that has any, by upper bound.
        sum_ms: The sum of all records' latencies.
    """

    records: dict[int, int] = field(default_factory=dict)
    sum_ms: int = 0

    def add(self, latency_ms: int, records: int) -> None:
        """Count an acknowledged batch."""
        if records:
            bound = BOUNDS_MS[bisect_left(BOUNDS_MS, latency_ms, 0, _LAST)]
            self.records[bound] = self.records.get(bound, 0) + records
            self.sum_ms += latency_ms * records

    def up_to(self, limit_ms: float) -> int:
        """Return the number of records within a limit, which is exact for one of `BOUNDS_MS`."""
        return sum([records for bound, records in self.records.items() if bound <= limit_ms])
