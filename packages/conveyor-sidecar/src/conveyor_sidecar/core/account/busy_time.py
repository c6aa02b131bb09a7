"""Measures how much of a service's capacity an instance uses."""

from __future__ import annotations

from conveyor_sidecar.core.account.statistics import StageCounters


class BusyTime:
    """Adds to a stage's `busy_ms` the time in calls, weighted by the share of handlers in use.

    Each record in a call is assumed to occupy one handler, so the result is an upper bound.
    """

    __slots__ = ("_counters", "_records", "_since_ms")

    def __init__(self, counters: StageCounters) -> None:
        self._counters = counters
        self._records = self._since_ms = 0

    def change(self, now_ms: int, records: int, concurrency_max: int) -> None:
        """Account for the time up to now, and add `records` to those in calls."""
        if self._records and now_ms > self._since_ms:
            handlers = max(1, concurrency_max - 1)  # Services accept one more call, to queue it.
            self._counters.busy_ms += (now_ms - self._since_ms) * min(1, self._records / handlers)
        self._records += records
        self._since_ms = now_ms
