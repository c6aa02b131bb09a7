"""Tables as CSV or JSON lines, in the same text as single rows (`row_lines.py`).

Importing this module requires pyarrow.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.destinations.formats.row_formats import RowFormat
from conveyor_sdk.destinations.formats.row_lines import cell_of
from conveyor_sdk.destinations.formats.table_columns import (
    checked_table,
    columns_of,
    python_values,
)
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns

_TEXT = pa.large_string()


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
        count = len(next(iter(self.columns.values())))
        empty = pa.repeat(_text(""), count)
        cells = [_quoted(self.columns.get(name, empty), delimiter) for name in header]
        lines = pc.binary_join_element_wise(*cells, _text(delimiter))
        if len(cells) == 1:  # Readers skip an empty line.
            lines = pc.if_else(pc.equal(lines, ""), _text('""'), lines)
        every = pa.LargeListArray.from_arrays([0, count], lines)
        return bytes(pc.binary_join(every, _text("\n"))[0].as_buffer())


def _text(value: str) -> pa.Scalar:
    return pa.scalar(value, _TEXT)


def _quoted(cells: pa.Array, delimiter: str) -> pa.Array:
    """Quote the cells that Python's CSV writer quotes."""
    special, content = f'{delimiter}"\r\n', bytes(cells.buffers()[2] or b"")
    if not any(byte in content for byte in special.encode()):
        return cells
    doubled = pc.replace_substring(cells, '"', '""')
    quoted = pc.binary_join_element_wise(_text('"'), doubled, _text('"'), _text(""))
    return pc.if_else(pc.match_substring_regex(cells, f"[{special}]"), quoted, cells)


def _cells(array: pa.Array, name: str) -> pa.Array:
    kind = array.type
    if pa.types.is_integer(kind) or pa.types.is_null(kind) or _is_valid_text(array):
        cells = array.cast(_TEXT)
    elif pa.types.is_nested(kind):
        cells = _formatted(array, name)
    else:
        distinct = array.dictionary_encode()
        cells = _formatted(distinct.dictionary, name).take(distinct.indices)
    return cells.fill_null("")


def _is_valid_text(array: pa.Array) -> bool:
    if pa.types.is_string(array.type):
        with suppress(pa.ArrowInvalid):
            array.validate(full=True)
            return True
    return False


def _formatted(array: pa.Array, name: str) -> pa.Array:
    if array.type in (pa.timestamp("us"), pa.timestamp("us", "UTC")):
        clock = pc.replace_substring(array.view(pa.timestamp("us")).cast(_TEXT), ".000000", "")
        zone = _text("+00:00" if array.type.tz else "")
        return pc.binary_join_element_wise(clock, zone, _text(""))
    return pa.array([cell_of(name, one) for one in python_values(array, name)], _TEXT)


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
