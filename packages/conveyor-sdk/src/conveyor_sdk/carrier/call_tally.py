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
        timed_calls: The calls in the next two sums.
        log_ms: The sum of the logarithms of their durations.
        log_records: The sum of the logarithms of their sizes.
    """

    calls: int = 0
    records: int = 0
    failed: int = 0
    failed_calls: int = 0
    crashes: int = 0
    timed_calls: int = 0
    log_ms: float = 0.0
    log_records: float = 0.0

    def time(self, took_ms: int, records: int) -> None:
        """Count the duration of a call."""
        self.timed_calls += 1
        self.log_ms += math.log(max(1, took_ms))
        self.log_records += math.log(max(1, records))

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
