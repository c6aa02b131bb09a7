"""Drops a row if a row with the same key and a nearby event time has already passed."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from conveyor_sdk.tables.operators.base import Operator, Rows, Step
from conveyor_sdk.tables.operators.chunks import DUE, due
from conveyor_sdk.tables.operators.keys import (
    Groups,
    Integers,
    Mask,
    candidates,
    has_null,
    shared_ids,
    within_reach,
)
from conveyor_sdk.tables.row_metadata import Columns

_SEEN = "seen"


class Deduplication(Operator):
    """Stores the key and event time of each row that passes.

    Duplicates are often retries, and so behind the watermark. A row is therefore accepted up to
    `within` behind it, and keys are stored for twice that long.
    """

    delays_results = False

    def __init__(self, by: Sequence[str], within: int) -> None:
        self._by, self._within = list(by), within
        self.signature = f"deduplicate(by={self._by})"

    def add(self, step: Step, rows: Rows) -> pa.Table:
        """See `Operator`."""
        keys, times, within = step.admit(_SEEN, rows, self._by, self._by), rows.times, self._within
        is_null = has_null(keys, self._by)
        is_late = (times < step.until - within) & ~is_null
        rows.reject_late(is_late, "the keys of that time have expired")
        keys, shelf = keys.append_column(DUE, pa.array(times)), step.shelf(_SEEN)
        near = shelf.between(int(times.min()) - within, int(times.max()) + within)
        seen = candidates(pa.concat_tables([keys[:0], *near]), keys, self._by)
        ids, seen_ids = shared_ids(keys, seen, self._by)
        _, begin, end = within_reach(ids, times - within, times + within, seen_ids, due(seen))
        is_new = (begin == end) & ~is_null
        is_new[is_new] = self._firsts(ids[is_new], times[is_new])
        shelf.add(keys.filter(is_new))
        return rows.dated().table.filter(is_new | is_null)

    def _firsts(self, ids: Integers, times: Integers) -> Mask:
        """Return which rows do not duplicate an earlier row of the same table that passes."""
        first = Groups(ids).first_rows[ids]
        passes: Mask = first == np.arange(len(ids))
        # Only keys that recur beyond `within` in one table need a loop.
        rest = np.flatnonzero(np.abs(times - times[first]) > self._within)
        passed: defaultdict[int, list[int]] = defaultdict(list)
        for row, key, time in np.stack([rest, ids[rest], times[rest]], axis=1).tolist():
            known = passed[key]
            place = bisect_left(known, time - self._within)
            if place == len(known) or known[place] > time + self._within:
                known.insert(place, time)
                passes[row] = True
        return passes

    def advance(self, step: Step) -> int:
        """See `Operator`."""
        shelf = step.shelf(_SEEN)
        shelf.drop(step.until - 2 * self._within - 1)
        shelf.compact()
        return step.until

    def columns(self, step: Step, rows: Rows | None) -> Columns:
        """See `Operator`."""
        assert rows is not None
        columns = rows.dated().columns
        key = self._by[0] if self._by[0] in rows.table.column_names else ""
        return Columns(columns.key or key, columns.event_time)
