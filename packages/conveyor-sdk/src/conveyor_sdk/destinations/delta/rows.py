"""The rows that one transaction adds to a Delta table."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from types import ModuleType
from typing import TYPE_CHECKING, Any

from conveyor_sdk.tables.frames import is_table

if TYPE_CHECKING:
    import pyarrow as pa

    from conveyor_sdk.destinations.delta.column_types import Struct
    from conveyor_sdk.destinations.delta.table_values import FittedTable


class Rows:
    """The `db` argument of a sink with a `DeltaDestination`."""

    def __init__(
        self, arrow: ModuleType, columns: Iterable[pa.Field], partition_by: Sequence[str] = ()
    ) -> None:
        from conveyor_sdk.destinations.delta import column_types as delta_types  # noqa: PLC0415
        from conveyor_sdk.destinations.delta import row_values as delta_values  # noqa: PLC0415

        self._arrow, self._types, self._fit = arrow, delta_types, delta_values.fit_row
        self._columns = delta_types.struct_of(columns)
        self._has_columns = bool(self._columns.fields)
        self._partition_by = partition_by
        self._rows: list[dict[str, Any] | FittedTable] = []

    def write(self, row: object) -> None:
        """Add a row: a dictionary, a dataclass, a named tuple or a pydantic model.

        An Arrow, Polars or pandas table adds all its rows.

        A column that the row lacks is null. A column that the table lacks is added to the table.

        Raises:
            ValueError: A value does not fit its column. The row is not added.
        """
        if type(row) is not dict and is_table(row):
            self._write_table(row)
            return
        values, columns = self._fit(self._columns, row)
        for name in self._partition_columns(columns):
            _check_partition(name, values.get(name))
        self._columns = columns
        self._rows.append(values)

    def _write_table(self, table: object) -> None:
        from conveyor_sdk.destinations.delta.table_values import fit_table  # noqa: PLC0415

        fitted, columns = fit_table(self._columns, table)
        if not fitted.count:
            return
        for name in self._partition_columns(columns):
            for value in fitted.distinct(name):
                _check_partition(name, value)
        self._columns = columns
        self._rows.append(fitted)

    def _partition_columns(self, columns: Struct) -> list[str]:
        """Check that a table can have these columns, and return its partition columns."""
        if not self._has_columns and not self._rows:
            typed = {one.name.lower() for one in self._types.arrow_fields(columns)}
            if not typed - {name.lower() for name in self._partition_by}:
                raise ValueError(
                    "the first row of a table needs a value that is not null or empty, outside its"
                    " partition columns. Declare the columns with schema="
                )
        found = []
        for name in self._partition_by:
            known = columns.spellings.get(name.lower(), name)
            if known not in columns.fields or columns.fields[known].type is None:
                raise ValueError(
                    f"the partition column {name!r} has no type yet, and the row has no value for"
                    " it. Declare it with schema="
                )
            found.append(known)
        return found

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint: an exception rolls back the block's rows and new columns."""
        count, columns = len(self._rows), self._columns
        try:
            yield
        except BaseException:
            del self._rows[count:]
            self._columns = columns
            raise

    def whole(self) -> pa.Table | None:
        """Return all rows, or None if there are none. Generated columns are left to the table."""
        if not self._rows:
            return None
        fields = [
            one
            for one in self._types.arrow_fields(self._columns)
            if not self._columns.fields[one.name].is_generated
            or any(_has_value(row, one.name) for row in self._rows)
        ]
        schema, tables = self._arrow.schema(fields), []
        for is_row, some in groupby(self._rows, lambda one: isinstance(one, dict)):
            if is_row:
                tables.append(self._arrow.Table.from_pylist(list(some), schema))
            else:
                tables += [one.with_schema(schema) for one in some if not isinstance(one, dict)]
        return self._arrow.concat_tables(tables)

    def untyped_columns(self) -> list[str]:
        """Return the new lists, maps and structs that `whole` leaves out for lack of a type."""
        return list(self._types.untyped(self._columns))


def _has_value(rows: dict[str, Any] | FittedTable, name: str) -> bool:
    return rows.get(name) is not None if isinstance(rows, dict) else rows.has_value(name)


def _check_partition(name: str, value: object) -> None:
    """Reject a value that readers would not get back: the log stores it as a string."""
    if value == "":
        raise ValueError(
            f"column {name!r} is a partition column, in which Delta Lake reads an empty string as"
            " null. Write None or a placeholder"
        )
    if isinstance(value, bytes | dict | list):
        raise ValueError(
            f"column {name!r} is a partition column, which cannot hold a binary or nested value."
            " Partition by a string, a number or a date"
        )
