"""The partial results of an aggregation: creating, merging and finishing them.

A table of partial results has the key columns, the columns of each measure, and three times:
`START` and `END`, whose meaning depends on the kind of window, and `DUE`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache

import numpy as np
import pyarrow as pa

from conveyor_sdk.tables.operators.chunks import DUE
from conveyor_sdk.tables.operators.keys import Groups, Integers, canonical, integers, key_ids, whole
from conveyor_sdk.tables.operators.measures import Measure
from conveyor_sdk.tables.operators.schemas import conformed

START, END = "$start", "$end"
WINDOW_COLUMNS = ("window_start", "window_end")


class Partials:
    """The keys and measures of an aggregation.

    Args:
        by: The key columns.
        measures: The measures, by the name of their result column.
        zone: The time zone of `window_start` and `window_end`.
    """

    def __init__(self, by: Sequence[str], measures: Mapping[str, Measure], zone: str) -> None:
        self.by = list(by)
        self.keys = [f"key {place}" for place in range(len(by))]
        self.needed = [*by, *[one.column for one in measures.values() if one.column is not None]]
        self._measures = measures
        self._time_type = pa.timestamp("us", zone)
        self._schema_for = lru_cache(maxsize=4)(self._schema)

    def of_rows(self, table: pa.Table, times: Integers, start: Integers, end: Integers) -> pa.Table:
        """Return a partial result for each row, which is due at its `end`."""
        columns = {DUE: end, START: start, END: end}
        columns |= {key: canonical(table[name]) for key, name in zip(self.keys, self.by)}  # noqa: B905
        for name, measure in self._measures.items():
            values = pa.array(times) if measure.column is None else whole(table[measure.column])
            columns |= {f"{n}:{name}": part for n, part in enumerate(measure.start(values, times))}
        return pa.table(columns)

    def conform(self, partials: pa.Table, inputs: pa.Schema) -> pa.Table:
        """Convert stored partial results to those of the input schema `inputs`."""
        return conformed(partials, self._schema_for(inputs))

    def _schema(self, inputs: pa.Schema) -> pa.Schema:
        none = np.empty(0, np.int64)
        return self.of_rows(inputs.empty_table(), none, none, none).schema

    def ids(self, partials: pa.Table, *times: str) -> Integers:
        """Number the partial results by their key and the given time columns."""
        return key_ids(partials.select([*times, *self.keys]).columns, len(partials))

    def merge(self, partials: pa.Table, groups: Groups) -> pa.Table:
        """Return one partial result for each group."""
        columns = {
            DUE: groups.highest(integers(partials[DUE])),
            START: groups.lowest(integers(partials[START])),
            END: groups.highest(integers(partials[END])),
        }
        columns |= {key: partials[key].take(groups.first_rows) for key in self.keys}
        for name, measure in self._measures.items():
            parts = measure.merge(groups, _parts(partials, name))
            columns |= {f"{n}:{name}": part for n, part in enumerate(parts)}
        return pa.table(columns)

    def finish(self, merged: pa.Table, inputs: pa.Schema) -> pa.Table:
        """Return the result of each merged window, in the order of their ends."""
        merged = merged.take(np.argsort(integers(merged[END]), kind="stable"))
        columns = {name: merged[key] for key, name in zip(self.keys, self.by, strict=True)}
        for name, bound in zip(WINDOW_COLUMNS, (START, END), strict=True):
            columns[name] = merged[bound].cast(self._time_type)
        for name, measure in self._measures.items():
            kind = pa.null() if measure.column is None else inputs.field(measure.column).type
            columns[name] = measure.finish(_parts(merged, name), kind)
        return pa.table(columns)


def _parts(partials: pa.Table, name: str) -> list[pa.Array]:
    return [whole(partials[one]) for one in partials.column_names if one[1:] == f":{name}"]


def with_times(partials: pa.Table, times: Mapping[str, Integers]) -> pa.Table:
    """Replace time columns."""
    for name, values in times.items():
        partials = partials.set_column(partials.column_names.index(name), name, pa.array(values))
    return partials
