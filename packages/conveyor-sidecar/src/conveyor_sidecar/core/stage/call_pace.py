"""Adapts the number of records per call to the service's speed.

A call that times out must be repeated, even though the service may have processed all its records.
A service therefore gets no more records per call than it has shown that it can process well within
its timeout. The first call has one record. While calls are full and fast, each may be twice as
large as the previous one, or up to eight times if it should still be fast.

A service may also have a limit on the batch size that shows only as a failure. If a call fails as a
whole and is larger than those that succeeded, the following calls are smaller for a while.

A call has a fixed cost, such as a transaction or a round trip, and a cost per record. Both are
estimated from calls of different sizes. A service with a high cost per record gets calls of about
`GOAL_MS`, so that shutdown is quick and instances share the backlog. A service with a high fixed
cost, such as a bulk load, gets calls large enough to amortize it, up to most of its timeout.
"""

from __future__ import annotations

GOAL_MS = 1_000
"""The target duration of a call whose time depends on its size."""
WORTH = 2
"""A call may take this multiple of its fixed cost."""
TIMEOUT_SHARE = 0.8
"""The maximum fraction of its timeout that a call should take."""
QUICK_MS = 100
"""A backlog that takes longer than this is split over all the service's concurrent calls."""
_GROWTH, _QUICK_GROWTH = 2, 8
STEADY_CALLS = 256
"""After this many responses, a call may again be as large as one that failed."""


class CallPace:
    """The number of records per call for one stage instance.

    Args:
        first: The number of records in the first call.
        timeout_ms: The stage's timeout.

    Attributes:
        records: The maximum number of records in the next call.
        ceiling: A temporary limit for calls of records that have not failed before, or None.
        learning: Whether the last full call was so fast that the next may be at least twice as
            large.
        quick_records: How many records the service processes in `QUICK_MS`, excluding the fixed
            cost.
    """

    def __init__(self, first: int, timeout_ms: int) -> None:
        self.records = self.quick_records = first
        self.ceiling: int | None = None
        self.learning = True
        self.timeout_ms = timeout_ms
        self._call_ms = 0.0
        self._other: tuple[int, int] | None = None
        """The size and duration of the latest call with a clearly different size."""
        self._latest: tuple[int, int] | None = None
        self._answered = 0.0
        """The size of the largest recent call that got a response."""
        self._answers = 0

    def answered(self, records: int) -> None:
        """Note that a call of this size got a response and did not fail as a whole."""
        self._answered = max(records, self._answered * (1 - 1 / STEADY_CALLS))
        self._answers += 1
        if self._answers >= STEADY_CALLS:
            self.ceiling = None

    def failed(self, records: int) -> None:
        """Note that a call of this size failed as a whole, possibly because of its size."""
        if records > max(1, self._answered):
            self.ceiling, self._answers = max(records // 2, int(self._answered)), 0

    def took(self, records: int, took_ms: int) -> None:
        """Update the call size from a call's record count and duration."""
        if records < 1:
            return
        self._estimate(records, took_ms)
        growth = max(_GROWTH, min(_QUICK_GROWTH, QUICK_MS // max(1, took_ms)))
        each_ms = max((took_ms - self._call_ms) / records, 1e-3)
        goal_ms = min(max(GOAL_MS, WORTH * self._call_ms), TIMEOUT_SHARE * self.timeout_ms)
        wanted = int((goal_ms - self._call_ms) / each_ms)
        if self._other is None and took_ms <= TIMEOUT_SHARE * self.timeout_ms / 2:
            # Estimating the fixed cost takes a call of another size.
            wanted = max(wanted, growth * records)
        tried = max(growth * records, self.records)
        # Calls consist of whole frames, so one that is more than half full may have had no room for
        # another.
        if 2 * records <= self.records:
            wanted = min(wanted, self.records)  # A partial call is no reason to grow.
        else:
            self.learning = wanted >= tried
        self.records = max(1, min(wanted, tried))
        self.quick_records = max(1, int(QUICK_MS / each_ms))

    def _estimate(self, records: int, took_ms: int) -> None:
        """Estimate a call's fixed cost from two calls of clearly different sizes."""
        latest, self._latest = self._latest, (records, took_ms)
        if latest is not None and _differ(latest[0], records):
            self._other = latest
        self._call_ms = min(self._call_ms, took_ms)
        if self._other is None or not _differ(self._other[0], records):
            return
        other_records, other_ms = self._other
        each_ms = max(0.0, (took_ms - other_ms) / (records - other_records))
        self._call_ms = max(0.0, took_ms - each_ms * records)


def _differ(one: int, other: int) -> bool:
    return max(one, other) >= 2 * min(one, other)


def late_reason(records: int, waited_ms: int) -> str:
    """Describe a call's timeout, and name the setting that controls it."""
    what = "a record" if records == 1 else f"a call of {records} records"
    return (
        f"no response to {what} within {waited_ms / 1000:g} s; if the service needs longer, raise "
        "the stage's `timeout`"
    )
