"""Tables as CSV or JSON lines, in the same text as single rows (`row_lines.py`).

Importing this module requires pyarrow.
"""

from __future__ import annotations

import csv
from collections.abc import Iterable, Sequence
from typing import Any

import pyarrow as pa

from conveyor_sdk.destinations.formats.row_formats import RowFormat
from conveyor_sdk.destinations.formats.row_lines import cell_of
from conveyor_sdk.destinations.formats.table_columns import (
    checked_table,
    columns_of,
    python_values,
)
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns


class Cells:
    """The CSV cells of a table, whose column order is decided later.

    Attributes:
        columns: The cells by column. It is empty if the table has no rows.

    Raises:
        ValueError: A value has no form as text.
    """

    def __init__(self, table: object) -> None:
        self.columns = {name: _cells(array, name) for name, array in columns_of(table).items()}

    def lines(self, header: Iterable[str], delimiter: str) -> bytes:
        """Return the rows under a header, without a final line terminator."""
        empty = [None] * len(next(iter(self.columns.values())))
        lines = _Lines()
        rows = zip(*[self.columns.get(name, empty) for name in header], strict=True)
        # Some Python versions quote only the characters of the writer's own line terminator.
        csv.writer(lines, delimiter=delimiter).writerows(rows)
        return "\n".join([line[:-2] for line in lines]).encode()


class _Lines(list[str]):
    """Collects what a CSV writer writes, which is one line at a time."""

    write = list.append


def _cells(array: pa.Array, name: str) -> Sequence[Any]:
    kind = array.type
    if pa.types.is_integer(kind) or pa.types.is_string(kind) or pa.types.is_null(kind):
        return python_values(array, name)
    if pa.types.is_nested(kind):
        return [cell_of(name, one) for one in python_values(array, name)]
    distinct = array.dictionary_encode()
    cells = [cell_of(name, one) for one in python_values(distinct.dictionary, name)]
    return [None if one is None else cells[one] for one in distinct.indices.to_pylist()]


def json_lines(table: object, name: str, row_format: RowFormat) -> list[bytes]:
    """Return the rows of a table as lines of JSON, without terminators.

    Raises:
        ValueError: A value has no JSON form, or the name implies another format.
    """
    if row_format.text_only:
        raise ValueError(
            f"cannot write a table to {name!r:.200}: it would be lines of JSON. Pass text in the"
            " file's format, or use a name that ends in .jsonl or .csv"
        )
    payloads, _, faults = to_records(checked_table(table), Columns())
    if faults:
        raise ValueError(faults[min(faults)])
    return payloads
