"""Detects whether most of an instance's records are currently failing."""

from __future__ import annotations

_MOSTLY = 1.5
"""Failures must outnumber successes by this factor."""


class RecentFailures:
    """Weighs an instance's latest failed calls against the successes between them.

    Attributes:
        successes: The records that have succeeded since the last failure; the caller adds to it.
    """

    def __init__(self) -> None:
        self.successes = 0
        self._failed = self._succeeded = 0.0

    def add(self, records: int) -> None:
        """Count a call's failed records, and halve the weight of earlier calls."""
        self._failed = self._failed / 2 + records
        # Capped, or a long healthy past would hide that the instance has just broken.
        self._succeeded = self._succeeded / 2 + min(records, self.successes)
        self.successes = 0

    @property
    def prevail(self) -> bool:
        """Whether more than one record has failed and few have succeeded."""
        return self._failed > max(1, _MOSTLY * (self._succeeded + self.successes))
