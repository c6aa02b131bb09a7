"""The rows of one call, as they wait in memory to become objects."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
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

NAME_BYTES_MAX = 700
PART_BYTES_MAX = 200
"""With what is added to them they fit into a key of S3, and into the name of a file."""

_Line = bytes | Mapping[str, Any]
"""A dictionary is a row of CSV or Parquet, whose columns are known only with the last row."""


class Objects:
    """What a handler gets: the objects of its call, to add rows to.

    Args:
        stored_columns: Returns the columns of the earlier objects of a name.
    """

    def __init__(self, stored_columns: Callable[[str], Columns] = lambda _: {}) -> None:
        self._stored_columns = stored_columns
        self._lines: list[tuple[str, _Line, Columns]] = []
        """Each with the columns that its name had before it."""
        self._columns: dict[str, Columns] = {}

    def write(self, row: Row | Any, name: str) -> None:
        """Add a row to the object of this call that has a name.

        Args:
            row: A dictionary, a dataclass or a pydantic model. It is a row of a table if the name
                ends in `.csv`, `.tsv` or `.parquet`, and a line of JSON otherwise. Text and bytes
                are a line as they are.
            name: May have directories, and `.gz` after a suffix other than `.parquet`. The object
                gets the number of its commit and a random tag before the suffix:
                `monday/sales.csv` is `monday/sales-000000000042-TAG.csv`.

        Raises:
            ValueError: No object can have that name, or the row does not fit its format.
        """
        if name not in self._columns:
            _check(name)
        row_format, fields = format_of(name), fields_of(row)
        if name not in self._columns:
            is_table = row_format.parquet or row_format.delimiter
            self._columns[name] = self._stored_columns(name) if is_table else {}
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

    @contextmanager
    def part(self) -> Iterator[None]:
        """Enclose rows that are forgotten if anything is raised."""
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

    def whole(self) -> dict[str, bytes]:
        """Return what the objects hold, by the names that the handler has given."""
        by_name: dict[str, list[_Line]] = {}
        for name, line, _ in self._lines:
            by_name.setdefault(name, []).append(line)
        columns = self.columns()
        return {name: _content(name, one, columns.get(name, {})) for name, one in by_name.items()}


def _content(name: str, lines: list[Any], columns: Columns) -> bytes:
    row_format = format_of(name)
    if row_format.parquet:
        return parquet_rows.parquet_of(lines, columns)
    if any(isinstance(line, dict) for line in lines):
        lines = [
            line
            if isinstance(line, bytes)
            else csv_line(map(line.get, columns), row_format.delimiter)
            for line in (dict(zip(columns, columns, strict=True)), *lines)
        ]
    return joined(lines, row_format)


def _check(name: str) -> None:
    """Refuse what a store would refuse: that is found out only after the commit, too late."""
    parts = name.split("/")
    if not name.isprintable() or parts[0] == OWN or any(part[:1] in "." for part in parts):
        raise ValueError(
            f"{name!r:.200} is no name for an object: use one like monday/sales.csv, outside of"
            f" {OWN}, in which no part is empty or begins with a dot"
        )
    longest = max(len(part.encode()) for part in parts)
    if len(name.encode()) > NAME_BYTES_MAX or longest > PART_BYTES_MAX:
        raise ValueError(
            f"{name!r:.200} is too long a name for an object: it may have {NAME_BYTES_MAX} bytes,"
            f" and {PART_BYTES_MAX} between two slashes"
        )
