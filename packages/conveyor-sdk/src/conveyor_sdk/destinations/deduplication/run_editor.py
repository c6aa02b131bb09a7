"""Reads the runs that a call needs, collects edits, and turns them into one set of changes.

Destinations that buffer a transaction in memory do not show it its own writes, and some accept one
set of changes only. So queries here always see the runs as they were stored.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from conveyor_sdk.destinations.database import Transaction
from conveyor_sdk.destinations.deduplication.written_runs import (
    Changes,
    Run,
    clipped,
    merged,
    overlapping,
)


class RunEditor:
    """The deduplication records of one stage in one transaction.

    Attributes:
        loaded: The stored runs that were read so far, in order.
    """

    def __init__(self, transaction: Transaction, stage: str) -> None:
        self.loaded: Sequence[Run] = ()
        self._transaction = transaction
        self._stage = stage
        self._added: list[Run] = []
        self._removed: list[Run] = []

    def load(self, areas: Sequence[Run]) -> None:
        """Read the runs that overlap or touch these ranges, before querying or editing them."""
        if areas:
            found = self._transaction.touching(self._stage, areas)
            self.loaded = sorted(dict.fromkeys([*self.loaded, *found]))  # Merges two sorted lists.

    def within(self, area: Run) -> Sequence[Run]:
        """Return the loaded runs that overlap a range, whole."""
        return overlapping(self.loaded, area)

    def inside(self, area: Run) -> Sequence[Run]:
        """Return the parts of the loaded runs that are inside a range."""
        return clipped(self.within(area), area)

    def contains(self, number: int) -> bool:
        """Whether a loaded run contains a number."""
        return bool(self.within(Run(number, number + 1)))

    def add(self, runs: Iterable[Run]) -> None:
        """Add runs; this takes effect after all removals."""
        self._added += runs

    def remove(self, area: Run) -> None:
        """Remove a range from the loaded runs."""
        self._removed.append(area)

    def changes(self) -> Changes:
        """Return what the edits change."""
        return merged(self.loaded, self._added, self._removed)
