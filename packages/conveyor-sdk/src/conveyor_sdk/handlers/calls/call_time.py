"""The deadline after which a call starts no further records.

When a call times out, the sidecar cancels and repeats it, although most of its records may have
been handled. A handler of single records therefore stops well before the timeout: it responds for
the finished records and reports the rest as not started. It does the same at shutdown.

A call that has not got a handler slot by then is returned whole, and so is a call whose record
would time out if it took as long as the previous one. Otherwise a slow record would use up the
attempts of the records queued after it.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sdk.errors import Busy, Outcome
from conveyor_sdk.handlers.calls.failures import NotBegun
from conveyor_sdk.handlers.calls.stage_pause import StagePause

SHARE = 0.5
"""The fraction of the timeout in which records are started. The rest is for the last one to
finish.
"""


class CallTime:
    """The deadline of one call. Several threads read it, but only the first one starts it.

    Args:
        timeout_s: The time limit for one record, or 0 if the sidecar did not send one.
        stopping: Returns whether the process is shutting down.
        records: The number of records in the call.
        pause: The pause of the calling stage.
    """

    def __init__(
        self,
        timeout_s: float = 0.0,
        stopping: Callable[[], bool] = lambda: False,
        records: int = 1,
        pause: StagePause | None = None,
    ) -> None:
        self.pause = pause or StagePause()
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
        """Return the seconds left until the fraction `share` of the call's total time has
        passed.
        """
        return self._came + share * self._allowed_s - time.monotonic()

    def start(self) -> None:
        """Start the deadline, unless another part of the call has already done so."""
        if self._until is None and self._timeout_s:
            self._until = time.monotonic() + SHARE * self._timeout_s

    @property
    def over(self) -> bool:
        """Whether no further record should be started."""
        if self.pause.until and time.monotonic() < self.pause.until:
            return True
        return self._stopping() or (self._until is not None and time.monotonic() >= self._until)

    def turn_s(self) -> float | None:
        """Return how long the call or part may wait for a handler slot, or None for no limit."""
        if not self._timeout_s:
            return None
        until = self._came + SHARE * self._timeout_s if self._until is None else self._until
        return until - time.monotonic()

    def has(self, seconds: float) -> bool:
        """Return whether a response after `seconds` would be in time."""
        return not self._timeout_s or time.monotonic() + seconds <= self._came + self._allowed_s

    def given_back(self) -> Outcome:
        """Return the outcome of a record that was not started."""
        if paused := self.pause.outcome():
            return paused
        # A sidecar that sends no timeout does not understand `NotBegun` either.
        return NotBegun() if self._timeout_s else Busy("the service is shutting down", after=0)


def halved(count: int, busy: Busy, time: CallTime) -> list[BaseException]:
    """Return outcomes that make the sidecar redeliver records in two halves, using no attempt.

    Repeated halving separates a record whose statement never finishes in time from the others.
    """
    first = (count + 1) // 2
    return [busy if place < first else time.given_back() for place in range(count)]


NO_LIMIT = CallTime()
