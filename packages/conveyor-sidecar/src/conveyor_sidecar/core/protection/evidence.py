"""Decides whether failures are the fault of the records or of the service.

Only successes can tell. A failure is *explained* once the service has worked after it, and may then
end in a dead letter. A few unexplained failures may too, so that a lone bad record never waits.
"""

from __future__ import annotations

SUCCESS_WEIGHT = 9
"""One success offsets this many failures, so a service is failing above an error rate of 90%."""
_EXCESS_TIMES = 10
"""Caps the excess at a multiple of the threshold, so that a long outage is soon forgotten."""


class Evidence:
    """The recent results of one instance, in the order of the records.

    Attributes:
        threshold: The excess above which the service is failing.
        excess: The failed records that successes have not offset.
        explained: The rows that may be dead-lettered because the service has worked since.
    """

    def __init__(self, threshold: int) -> None:
        self.threshold = threshold
        self.excess = self.explained = 0
        self._unexplained = self._tolerated = 0

    @property
    def is_failing(self) -> bool:
        """Whether nearly all recent records have failed."""
        return self.excess > self.threshold

    @property
    def is_clear(self) -> bool:
        """Whether further successes would change nothing."""
        return not (self.excess or self.explained or self._unexplained or self._tolerated)

    def failed(self, rows: int, *, is_news: bool) -> None:
        """Count a failed record.

        Args:
            rows: Its rows, or 0 if it has failed here before.
            is_news: False for a retry, because a bad record is expected to fail again.
        """
        self._unexplained += rows
        if is_news or self.is_failing:
            self.excess = min(self.excess + 1, _EXCESS_TIMES * self.threshold)
        if self.is_failing:
            self._unexplained, self.explained = self._unexplained + self.explained, 0

    def succeeded(self, rows: int, *, failed_before: bool) -> None:
        """Count rows that the service has processed."""
        self.excess = max(0, self.excess - SUCCESS_WEIGHT * rows)
        if not self.excess:
            self.explained += self._unexplained
            self._unexplained = self._tolerated = 0
        if failed_before:
            unexplained = min(rows, self._unexplained)
            self._unexplained -= unexplained
            self.explained = max(0, self.explained - (rows - unexplained))

    def blames_records(self, rows: int, tolerance: int) -> bool:
        """Return whether rows without attempts left may be dead-lettered, and count them if so."""
        unexplained = max(0, rows - self.explained)
        if self.is_failing or self._tolerated + unexplained > tolerance:
            return False
        self.explained -= rows - unexplained
        self._unexplained = max(0, self._unexplained - unexplained)
        self._tolerated += unexplained
        return True
