"""Apply a scan's filter, projection and limit, always in that order.

An empty projection preserves the number of rows, which is sufficient for counting.
"""

from __future__ import annotations

import pyarrow as pa

from conveyor_control.core.scan_filter import FilterError
from conveyor_control.scan.arrow_filter import ArrowFilter, check_column
from conveyor_control.scan.query_handler import Projection

_PLAIN = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
"""Arrow cannot filter view types, or send a slice of one without its whole buffer."""


class RowSelection:
    """Selects rows and columns from the consecutive batches of one scan."""

    def __init__(
        self,
        schema: pa.Schema,
        projection: Projection | None = None,
        filter_sql: str | None = None,
        limit: int | None = None,
    ) -> None:
        """Check the selection against `schema`. None selects all columns or all rows.

        Raises:
            FilterError: A column does not exist, or the filter does not match the schema.
        """
        fields = [field.with_type(_PLAIN.get(field.type, field.type)) for field in schema]
        self._table = pa.schema(fields, schema.metadata)
        self._plain = self._table == schema
        self._filter = ArrowFilter(filter_sql, self._table) if filter_sql is not None else None
        self._places = None if projection is None else _places(self._table, projection)
        self._left = limit
        chosen = fields if self._places is None else [fields[place] for place in self._places]
        self.schema = pa.schema(chosen, schema.metadata)

    @property
    def full(self) -> bool:
        """Whether the row limit has been reached."""
        return self._left == 0

    def pick(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the selected rows and columns of a batch."""
        if not self._plain:
            batch = batch.cast(self._table)
        if self._filter is not None:
            batch = self._filter.apply(batch)
        if self._places is not None:
            batch = batch.select(self._places)
        if self._left is not None:
            batch = batch.slice(0, self._left)
            self._left -= batch.num_rows
        return batch


def _places(schema: pa.Schema, projection: Projection) -> list[int]:
    places = []
    for wanted in projection:
        if isinstance(wanted, str):
            check_column(schema, wanted)
            places.append(schema.get_field_index(wanted))
        elif 0 <= wanted < len(schema):
            places.append(wanted)
        else:
            raise FilterError(f"there is no column {wanted}; the table has {len(schema)}")
    return places
