"""Time series of a fixed size. A step is a Unix time divided by the series' resolution."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

HOUR_STEP_MS, HOUR_STEPS = 10_000, 360
DAY_STEP_MS, DAY_STEPS = 300_000, 288

RATES = ("read", "written", "retried", "calls_failed", "dead_lettered")
"""Per second."""
GAUGES = ("backlog", "in_flight", "dead_letters", "oldest_ms")
COLUMNS = (*RATES, *GAUGES, "p50_ms", "p99_ms")

_HEAD = struct.Struct("<IH")
_POINT = struct.Struct(f"{_HEAD.format}{len(COLUMNS)}f")


class Point(NamedTuple):
    """The figures of one step.

    Attributes:
        step: Its time.
        samples: The number of measurements that it summarizes.
        values: One value for each of `COLUMNS`; NaN if it is unknown.
    """

    step: int
    samples: int
    values: Sequence[float]


class Series:
    """A ring buffer of packed points. A step without a point is a gap."""

    def __init__(self, step_ms: int, length: int) -> None:
        self.step_ms = step_ms
        self._length = length
        self._ring = bytearray(length * _POINT.size)

    def steps(self, now_ms: int, since_ms: int = 0) -> range:
        """Return the steps from `since_ms` until now that the series has room for."""
        end = now_ms // self.step_ms + 1
        return range(max(end - self._length, since_ms // self.step_ms), end)

    def put(self, point: Point) -> None:
        """Store a point."""
        _POINT.pack_into(self._ring, self._at(point.step), point.step, point.samples, *point.values)

    def points(self, steps: range) -> Iterator[Point]:
        """Yield the points of those steps that have one."""
        for row in _POINT.iter_unpack(self.packed(steps)):
            yield Point(row[0], row[1], row[2:])

    def packed(self, steps: range) -> bytes:
        """Return points in the form that `merge` accepts."""
        starts = [self._at(step) for step in steps if self._samples(step)]
        return b"".join([self._ring[at : at + _POINT.size] for at in starts])

    def merge(self, packed: bytes, now_ms: int) -> None:
        """Add the points that have not expired, and are missing or have fewer samples here."""
        first = self.steps(now_ms).start
        for start in range(0, len(packed) - _POINT.size + 1, _POINT.size):
            step, samples = _HEAD.unpack_from(packed, start)
            if step >= first and samples > self._samples(step):
                at = self._at(step)
                self._ring[at : at + _POINT.size] = packed[start : start + _POINT.size]

    def _samples(self, step: int) -> int:
        stored, samples = _HEAD.unpack_from(self._ring, self._at(step))
        return int(samples) if stored == step else 0

    def _at(self, step: int) -> int:
        return step % self._length * _POINT.size


def percentiles(histogram: Mapping[int, float]) -> list[float]:
    """Return the upper bounds of the buckets that hold p50 and p99; NaN without records."""
    total, below = sum(histogram.values()), 0.0
    found = [math.nan, math.nan]
    for bound, records in sorted(histogram.items()):
        for place, share in enumerate((0.5, 0.99)):
            if below < share * total:
                found[place] = bound
        below += records
    return found


def summary(points: Sequence[Point]) -> list[float]:
    """Return the average of each rate and the maximum of each gauge."""
    columns = list(zip(*[point.values for point in points], strict=True))
    return [sum(column) / len(points) for column in columns[: len(RATES)]] + [
        max(filter(math.isfinite, column), default=math.nan)
        for column in columns[len(RATES) : len(RATES) + len(GAUGES)]
    ]
