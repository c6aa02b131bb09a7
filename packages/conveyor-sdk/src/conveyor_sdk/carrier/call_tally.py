"""The call results that sidecars count during a canary, and by which the leader judges it."""

from __future__ import annotations

import math
from dataclasses import dataclass, field, fields


@dataclass(slots=True)
class CallTally:
    """The results of one version of a service. A table counts as its rows.

    Attributes:
        calls: Completed calls, including retries.
        records: The records that the service processed or failed.
        failed: The records that it failed or rejected.
        failed_calls: The calls in which it did so.
        crashes: How often its process was lost during a call.
        timed_calls: The calls in the following sums.
        log_ms: The sum of the logarithms of their durations.
        log_records: The sum of the logarithms of their sizes.
        log_ms_squares: The sum of the squares of the former, for `growth`.
        log_records_squares: The sum of the squares of the latter.
        log_products: The sum of their products.
    """

    calls: int = 0
    records: int = 0
    failed: int = 0
    failed_calls: int = 0
    crashes: int = 0
    timed_calls: int = 0
    log_ms: float = 0.0
    log_records: float = 0.0
    log_ms_squares: float = 0.0
    log_records_squares: float = 0.0
    log_products: float = 0.0

    def time(self, took_ms: int, records: int) -> None:
        """Count the duration of a call."""
        self.timed_calls += 1
        duration, size = math.log(max(1, took_ms)), math.log(max(1, records))
        self.log_ms += duration
        self.log_records += size
        self.log_ms_squares += duration * duration
        self.log_records_squares += size * size
        self.log_products += duration * size

    def add(self, other: CallTally, times: int = 1) -> None:
        """Add another tally, or with `times=-1` subtract it."""
        for one in fields(self):
            setattr(self, one.name, getattr(self, one.name) + times * getattr(other, one.name))

    @property
    def error_rate(self) -> float:
        """The fraction of the records that failed."""
        return min(1.0, self.failed / self.records) if self.records > 0 and self.failed > 0 else 0.0

    @property
    def call_ms(self) -> float:
        """The typical duration of a call: the geometric mean, which one pause hardly moves."""
        return self._typical(self.log_ms)

    @property
    def record_ms(self) -> float:
        """The typical time per record."""
        return self._typical(self.log_ms - self.log_records)

    def growth(self, deviations: float) -> float:
        """Return how a call's duration grows with its size: from 0 (not) to 1 (in proportion).

        This is the slope of a log-log regression, less this many standard errors.
        """
        n = self.timed_calls
        if (
            n < 3
            or not (sizes := self.log_records_squares - self.log_records * self.log_records / n) > 1
        ):
            return 0.0
        slope = (self.log_products - self.log_ms * self.log_records / n) / sizes
        residual = self.log_ms_squares - self.log_ms * self.log_ms / n - slope * slope * sizes
        error = math.sqrt(max(0, residual) / (n - 2) / sizes)
        return min(1.0, max(0.0, slope - deviations * error))

    @property
    def call_records(self) -> float:
        """The typical size of a call."""
        return max(1.0, self._typical(self.log_records))

    def _typical(self, logarithms: float) -> float:
        # The cap keeps an invalid heartbeat from causing an overflow in the leader.
        return math.exp(min(30, logarithms / self.timed_calls)) if self.timed_calls > 0 else 0.0


@dataclass(slots=True)
class TrialTally:
    """The results of both versions in one trial, and the canary's latest error."""

    trial: int = 0
    stable: CallTally = field(default_factory=CallTally)
    canary: CallTally = field(default_factory=CallTally)
    error: str = ""

    def add(self, other: TrialTally, times: int = 1) -> None:
        """See `CallTally.add`."""
        self.stable.add(other.stable, times)
        self.canary.add(other.canary, times)
        self.error = other.error or self.error
