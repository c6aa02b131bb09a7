"""Buffers the rows of one call and encodes them as objects."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from conveyor_sdk.destinations.formats import parquet_rows
from conveyor_sdk.destinations.formats.row_formats import format_of
from conveyor_sdk.destinations.formats.row_lines import (
    Row,
    cells_of,
    csv_line,
    fields_of,
    joined,
    line_of,
)
from conveyor_sdk.destinations.objects.columns import Columns
from conveyor_sdk.destinations.objects.manifest import OWN
from conveyor_sdk.tables.frames import is_table

NAME_BYTES_MAX = 700
PART_BYTES_MAX = 200
"""These limits leave room for the commit suffix within an S3 key and a file name."""

_Line = Any
"""Bytes are finished lines. The columns of CSV and Parquet are known only with the last row, so a
row of those is kept as a dictionary, and a table as `Cells` or as an Arrow table.
"""


class Objects:
    """The `db` argument of a sink with an `ObjectStoreDestination`.

    Args:
        stored_columns: Returns the columns of the earlier objects with a given name.
    """

    def __init__(self, stored_columns: Callable[[str], Columns] = lambda _: {}) -> None:
        self._stored_columns = stored_columns
        self._lines: list[tuple[str, _Line, Columns]] = []
        """Each line with its object's name and the columns before it, for rollback."""
        self._columns: dict[str, Columns] = {}

    def write(self, row: Row | Any, name: str) -> None:
        """Add a row, or the rows of a table, to the object called `name` that this call creates.

        Args:
            row: A dictionary, a dataclass or a pydantic model. It is a row of a table if the name
                ends in `.csv`, `.tsv` or `.parquet`, and a line of JSON otherwise. A string or
                bytes is written as one line, unchanged. An Arrow, Polars or pandas table is
                written like its rows.
            name: The object's name. It may contain directories, and may end in `.gz` unless it is
                Parquet. The commit number and a random tag are inserted before the suffix:
                `monday/sales.csv` becomes `monday/sales-000000000042-TAG.csv`.

        Raises:
            ValueError: The name is invalid, or the row does not fit its format.
        """
        if name not in self._columns:
            _check(name)
        row_format = format_of(name)
        if name not in self._columns:
            has_columns = row_format.parquet or row_format.delimiter
            self._columns[name] = self._stored_columns(name) if has_columns else {}
        if type(row) is not dict and is_table(row):
            self._write_table(row, name)
            return
        fields = fields_of(row)
        columns = before = self._columns[name]
        line: _Line
        if row_format.parquet:
            parquet_rows.require_pyarrow()
            if not fields:
                raise ValueError(f"a row of {name!r} must be a dictionary with at least one column")
            line, types = parquet_rows.typed(fields)
            if types != before and (wider := parquet_rows.merged(before, types)) != before:
                columns = wider
        elif row_format.delimiter and fields is not None:
            line = cells_of(fields)
            if not line.keys() <= before.keys():
                columns = before | dict.fromkeys(line)
        else:
            line = line_of(row, name, row_format)
        self._lines.append((name, line, before))
        self._columns[name] = columns

    def _write_table(self, table: object, name: str) -> None:
        from conveyor_sdk.destinations.formats import parquet_tables, table_lines  # noqa: PLC0415 - need pyarrow

        row_format = format_of(name)
        columns = before = self._columns[name]
        line: _Line
        if row_format.parquet:
            line, types = parquet_tables.typed_table(table, before)
            columns = parquet_rows.merged(before, types)
        elif row_format.delimiter:
            cells = table_lines.Cells(table)
            line, columns = cells if cells.columns else None, before | dict.fromkeys(cells.columns)
        else:
            line = b"\n".join(table_lines.json_lines(table, name, row_format)) or None
        if line is not None:
            self._lines.append((name, line, before))
            self._columns[name] = columns

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint: an exception discards the rows written in the block."""
        before = len(self._lines)
        try:
            yield
        except BaseException:
            while len(self._lines) > before:
                name, _, self._columns[name] = self._lines.pop()
            raise

    def columns(self) -> dict[str, Columns]:
        """Return the columns of each name that has any, including those of earlier objects."""
        return {name: parquet_rows.settled(one) for name, one in self._columns.items() if one}

    def whole(self, *, is_temporary: bool = False) -> dict[str, bytes]:
        """Return the content of each object, by the name that the handler gave it."""
        by_name: dict[str, list[_Line]] = {}
        for name, line, _ in self._lines:
            by_name.setdefault(name, []).append(line)
        columns = self.columns()
        return {
            name: _content(name, one, columns.get(name, {}), is_temporary=is_temporary)
            for name, one in by_name.items()
        }


def _content(name: str, lines: list[Any], columns: Columns, *, is_temporary: bool) -> bytes:
    row_format = format_of(name)
    if row_format.parquet:
        from conveyor_sdk.destinations.formats.parquet_tables import parquet_of  # noqa: PLC0415 - needs pyarrow

        return parquet_of(lines, columns, is_temporary=is_temporary)
    if not all(isinstance(line, bytes) for line in lines):
        lines = [
            _csv_text(line, columns, row_format.delimiter)
            for line in (dict(zip(columns, columns, strict=True)), *lines)
        ]
    return joined(lines, row_format)


def _csv_text(line: _Line, columns: Columns, delimiter: str) -> bytes:
    if isinstance(line, dict):
        return csv_line(map(line.get, columns), delimiter)
    return line if isinstance(line, bytes) else bytes(line.lines(columns, delimiter))


def _check(name: str) -> None:
    """Reject an invalid name now, because the store would reject it only after the commit."""
    parts = name.split("/")
    if not name.isprintable() or parts[0] == OWN or any(part[:1] in "." for part in parts):
        raise ValueError(
            f"{name!r:.200} is not a valid object name; use a path like monday/sales.csv, outside "
            f"{OWN}, in which no part is empty or starts with a dot"
        )
    longest = max(len(part.encode()) for part in parts)
    if len(name.encode()) > NAME_BYTES_MAX or longest > PART_BYTES_MAX:
        raise ValueError(
            f"the object name {name!r:.200} is too long; the maximum is {NAME_BYTES_MAX} bytes, "
            f"and {PART_BYTES_MAX} between two slashes"
        )
