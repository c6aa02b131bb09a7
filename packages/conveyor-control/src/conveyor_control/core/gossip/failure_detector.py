"""Phi-accrual failure detection, which judges a silence by a node's usual intervals.

See Hayashibara et al., *The φ accrual failure detector*, SRDS 2004. Heartbeat intervals are
modelled as normally distributed, and phi is the negative decimal logarithm of the probability of a
silence at least as long as the current one. The phi threshold is converted once to a number of
standard deviations, so that checking a node costs one comparison.

This module performs no I/O.
"""

from __future__ import annotations

import math
from collections import deque

WINDOW = 32


def deviations(phi: float) -> float:
    """Convert a phi threshold to a number of standard deviations above the mean."""
    low, high = 0.0, 37.0  # Beyond 37, the probability underflows a float.
    while high - low > 1e-6:
        middle = (low + high) / 2
        if -math.log10(math.erfc(middle / math.sqrt(2)) / 2) < phi:
            low = middle
        else:
            high = middle
    return high


class ArrivalTimes:
    """The recent intervals between a node's heartbeats, in seconds.

    A large cluster adds thousands of intervals per second, so statistics are computed only when a
    heartbeat is late.
    """

    __slots__ = ("_expected", "_intervals")

    def __init__(self, expected: float) -> None:
        """Start with one interval of the expected length."""
        self._expected = expected
        self._intervals = deque([expected], maxlen=WINDOW)

    def add(self, interval: float) -> None:
        """Record an interval, unless it is so long that it must have been an outage."""
        if interval <= 10 * self._expected:
            self._intervals.append(interval)

    def silence_max(self, deviations: float) -> float:
        """Return the length of silence after which the node is suspected.

        The standard deviation is at least one expected interval, so that a very regular node may
        still be late.
        """
        count = len(self._intervals)
        mean = sum(self._intervals) / count
        variance = sum((interval - mean) ** 2 for interval in self._intervals) / count
        return mean + deviations * max(math.sqrt(variance), self._expected)
