"""Detects a replay that cuts a partition's rows into other tables than the stage has seen.

A table is deduplicated as a whole, so such a replay would lose or duplicate rows. The routers' cut
plan prevents it, unless they were restored from a backup. A stage therefore stores the cuts above
its cursor, and compares them with those in each call's commit mark. See docs/internals/tables.md.

The cuts are stored as runs in a gap of `PartitionHistory.head`, so they need no query of their own.
A stored table lacks its last offset, so that adjacent tables do not merge into one run.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.carrier.progress import MarkedCuts
from conveyor_sdk.destinations.deduplication.partition_history import PartitionHistory
from conveyor_sdk.destinations.deduplication.run_editor import RunEditor
from conveyor_sdk.destinations.deduplication.written_runs import Run, overlapping, shifted, without
from conveyor_sdk.errors import Busy

RETRY_AFTER_S = 2.0

_WIDTH = 1 << 64
_TABLES, _SINGLE_ROWS = 6 * _WIDTH, 7 * _WIDTH
"""From the start of a partition's history: between its slots 1 and 2."""


class CutHistory:
    """The cuts of one partition: those that the stage has stored, and those of the call.

    Args:
        history: The partition's history, with its `head` loaded.
        runs: The stage's runs.
        cuts: The cuts in the call's mark.
        offsets: The offsets of the partition's records in the call, in order.
    """

    def __init__(
        self, history: PartitionHistory, runs: RunEditor, cuts: MarkedCuts, offsets: Sequence[Run]
    ) -> None:
        self._origin, self._runs = history.origin, runs
        self._base = history.head[0].first
        self._start = max(history.committed, cuts.start)
        self._tables = [Run(first, end) for first, end in cuts.ranges if end > self._start]
        self._alone = without(without(offsets, [Run(0, self._start)]), self._tables)
        self._stored_tables = {Run(first, last + 1) for first, last in self._stored(_TABLES)}

    def conflict(self) -> int | None:
        """Return the first offset that is cut differently now, or None."""
        tables, alone = self._tables, self._stored(_SINGLE_ROWS)
        # The mark lists every table that precedes one of its tables or one of the call's records.
        known = max([runs[-1].next for runs in (tables, self._alone) if runs], default=0)
        unlisted = self._stored_tables.difference(tables)
        found = [one for one in unlisted if self._start <= one.first < known]
        found += [one for one in tables if one.first < self._start or overlapping(alone, one)]
        return min(found).first if found else None

    def error(self, offset: int) -> Busy:
        """Return the error that holds the stage because of a conflict."""
        origin = self._origin
        return Busy(
            f"partition {origin.partition} of {origin.stage} is replayed in other tables than "
            f"before (offset {offset}), as after a restore of the routers, so rows would be lost "
            f"or duplicated. Restore a checkpoint, or `conveyor seek` the partition to "
            f"{self._start}, which repeats only the rows that were in flight",
            after=RETRY_AFTER_S,
        )

    def store(self) -> None:
        """Store the call's cuts, which must have no conflict."""
        new = [one for one in self._tables if one not in self._stored_tables]
        self._runs.add([shifted(Run(first, end - 1), self._base + _TABLES) for first, end in new])
        self._runs.add([shifted(one, self._base + _SINGLE_ROWS) for one in self._alone])

    def _stored(self, place: int) -> list[Run]:
        first = self._base + place
        return [shifted(run, -first) for run in self._runs.within(Run(first, first + _WIDTH))]


def forget_cuts(history: PartitionHistory, runs: RunEditor, end: int) -> None:
    """Delete the stored cuts that begin below a committed offset."""
    base = history.head[0].first
    tables, rows = base + _TABLES, base + _SINGLE_ROWS
    if passed := runs.within(Run(tables, tables + end)):
        runs.remove(Run(tables, passed[-1].next))
    if runs.within(Run(rows, rows + end)):
        runs.remove(Run(rows, rows + end))
