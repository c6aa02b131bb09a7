"""How many records a call may carry, learned from the service.

A call has a time-out, and a call that is given up has to be made again, though the service may have
handled every record of it. So a service is asked for no more at once than it has shown to manage
well within its time-out. The first call has one record. While calls are full and quick, each next
one may have twice as many, and up to eight times as many if that should still be quick.

What a service can do with many records at a time may have another limit, of which only a failure
tells. A call that fails as a whole, and is larger than those that were answered, makes the next
ones smaller for a while.

A call costs something by itself (a transaction, a round trip) and something for each record. Both
are estimated from calls of different sizes. A service whose records are slow gets calls of about
`GOAL_MS`, so that a stop waits for little and instances share what there is; one that is slow
whatever it gets (a bulk load) gets calls that are worth their price, up to most of its time-out.
"""

from __future__ import annotations

GOAL_MS = 1_000
"""So long a call should take, if its size decides."""
WORTH = 2
"""A call may take so many times what it costs by itself."""
TIMEOUT_SHARE = 0.8
"""No call should take more of its time-out."""
QUICK_MS = 100
"""Records that take longer together are shared among all calls that the service takes at a time."""
_GROWTH, _QUICK_GROWTH = 2, 8
STEADY_CALLS = 256
"""After so many answers a call may be as large again as one that failed."""


class CallPace:
    """How many records the calls of one stage instance have.

    Args:
        first: Records of the first call.
        timeout_ms: Of a call.

    Attributes:
        records: How many records the next call may have.
        ceiling: How many records a call may have that have not failed before; None: no limit.
        learning: The last full call was so quick that the next ones may be twice as large or more.
        quick_records: How many records the service manages in `QUICK_MS`, without what a call costs
            by itself.
    """

    def __init__(self, first: int, timeout_ms: int) -> None:
        self.records = self.quick_records = first
        self.ceiling: int | None = None
        self.learning = True
        self.timeout_ms = timeout_ms
        self._call_ms = 0.0
        self._other: tuple[int, int] | None = None
        """The latest call of clearly another size: its records, and the time that it took."""
        self._latest: tuple[int, int] | None = None
        self._answered = 0.0
        """Records of the largest call that was answered lately."""
        self._answers = 0

    def answered(self, records: int) -> None:
        """A call of so many records had an answer, and did not fail as a whole."""
        self._answered = max(records, self._answered * (1 - 1 / STEADY_CALLS))
        self._answers += 1
        if self._answers >= STEADY_CALLS:
            self.ceiling = None

    def failed(self, records: int) -> None:
        """A call of so many records failed as a whole; its size may have been the cause."""
        if records > max(1, self._answered):
            self.ceiling, self._answers = max(records // 2, int(self._answered)), 0

    def took(self, records: int, took_ms: int) -> None:
        """Learn from a call: so many records were handled in so much time."""
        if records < 1:
            return
        self._estimate(records, took_ms)
        growth = max(_GROWTH, min(_QUICK_GROWTH, QUICK_MS // max(1, took_ms)))
        each_ms = max((took_ms - self._call_ms) / records, 1e-3)
        goal_ms = min(max(GOAL_MS, WORTH * self._call_ms), TIMEOUT_SHARE * self.timeout_ms)
        wanted = int((goal_ms - self._call_ms) / each_ms)
        if self._other is None and took_ms <= TIMEOUT_SHARE * self.timeout_ms / 2:
            # Only another size tells what a call costs by itself.
            wanted = max(wanted, growth * records)
        tried = max(growth * records, self.records)
        # Calls are made of whole frames: with more than half, a further one may not have fitted.
        if 2 * records <= self.records:
            wanted = min(wanted, self.records)  # it was not full: it shows no need for more
        else:
            self.learning = wanted >= tried
        self.records = max(1, min(wanted, tried))
        self.quick_records = max(1, int(QUICK_MS / each_ms))

    def _estimate(self, records: int, took_ms: int) -> None:
        """Work out what a call costs by itself, from two calls of clearly different sizes."""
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
    """Say that a call was not answered in time, and which settings matter."""
    what = "a record" if records == 1 else f"a call of {records} records"
    return (
        f"no answer to {what} within {waited_ms / 1000:g} s; the stage's `timeout` says how long "
        "one may take"
    )
