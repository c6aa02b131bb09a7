"""How long a call may go on to begin with further records.

A sidecar that gets no answer in time gives the call up and makes it again, though most of its
records may have been handled. So a handler of single records ends a call well before that: it
answers what is done and gives the rest back untouched. It does the same when the process is about
to stop.

A call whose turn has not come by then is given back whole, and so is one whose record would be
answered too late if it took as long as the one before. Else a slow record would cost those behind
it their attempts, though nobody has looked at them.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sdk.errors import Busy, Outcome
from conveyor_sdk.handlers.calls.failures import NotBegun

SHARE = 0.5
"""Of the time-out; the rest is left to the record that was begun last."""


class CallTime:
    """The time of one call.

    It is read from threads, and set by the first of them alone.

    Args:
        timeout_s: What one record may take; 0: the sidecar has not said it.
        stopping: Whether the process is about to stop.
        records: How many the call has.
    """

    def __init__(
        self,
        timeout_s: float = 0.0,
        stopping: Callable[[], bool] = lambda: False,
        records: int = 1,
    ) -> None:
        self._timeout_s = timeout_s
        self._stopping = stopping
        self._until: float | None = None
        self._came = time.monotonic()
        self._allowed_s = timeout_s if records == 1 else OVERTIME * timeout_s

    @property
    def timeout_s(self) -> float:
        """The stage's timeout; 0 if it is unknown."""
        return self._timeout_s

    def seconds_until(self, share: float) -> float:
        """Return the time left until a share of the call's whole time has passed."""
        return self._came + share * self._allowed_s - time.monotonic()

    def start(self) -> None:
        """The call begins to be handled, or a further part of it."""
        if self._until is None and self._timeout_s:
            self._until = time.monotonic() + SHARE * self._timeout_s

    @property
    def over(self) -> bool:
        """Begin with no further record."""
        return self._stopping() or (self._until is not None and time.monotonic() >= self._until)

    def turn_s(self) -> float | None:
        """Return how long the call, or a further part of it, may wait for its turn; None: long."""
        if not self._timeout_s:
            return None
        until = self._came + SHARE * self._timeout_s if self._until is None else self._until
        return until - time.monotonic()

    def has(self, seconds: float) -> bool:
        """Whether an answer in so many seconds is in time."""
        return not self._timeout_s or time.monotonic() + seconds <= self._came + self._allowed_s

    def given_back(self) -> Outcome:
        """Return the outcome of a record that was not begun."""
        # A sidecar that does not say the time-out does not know what is given back, either.
        return NotBegun() if self._timeout_s else Busy("the service is shutting down", after=0)


def halved(count: int, busy: Busy, time: CallTime) -> list[BaseException]:
    """Return outcomes that make the sidecar redeliver records in two halves, using no attempt.

    Repeated halving separates a record whose statement never finishes in time from the others.
    """
    first = (count + 1) // 2
    return [busy if place < first else time.given_back() for place in range(count)]


NO_LIMIT = CallTime()
