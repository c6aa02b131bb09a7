"""Rows as lines of files: CSV, JSON lines or text."""

from __future__ import annotations

import csv
import enum
import gzip
import math
from collections.abc import Iterable, Mapping
from datetime import date, time, timedelta
from io import StringIO
from typing import Any

from conveyor_sdk.destinations.formats.row_formats import GZIP_MAGIC, RowFormat
from conveyor_sdk.values.json_forms import fault_in, form_of, kind_name
from conveyor_sdk.values.json_text import dumps

Row = Mapping[str, object] | str | bytes
"""A dataclass or a pydantic model is accepted in place of a mapping."""

_GZIP_LEVEL = 6


def fields_of(row: object) -> Mapping[Any, object] | None:
    """Return the fields of a row, or None if it is a string or bytes.

    Raises:
        ValueError: The value is not a valid row.
    """
    if isinstance(row, Mapping):
        return row
    if isinstance(row, str | bytes | bytearray):
        return None
    try:
        fields = form_of(row)
    except TypeError:
        fields = None
    if not isinstance(fields, Mapping):
        raise ValueError(
            f"a row must be a dictionary, a dataclass, a string or bytes, not {kind_name(row)}"
        )
    return fields


def line_of(row: Any, name: str, row_format: RowFormat) -> bytes:
    """Encode a row as one line without a terminator: fields as JSON, text unchanged.

    Raises:
        ValueError: The row has no JSON form, or the name implies another format.
    """
    if (fields := fields_of(row)) is not None:
        if row_format.text_only:
            raise ValueError(
                f"cannot write a dictionary to {name!r:.200}: it would be a line of JSON. Pass"
                " text in the file's format, or use a name that ends in .jsonl or .csv"
            )
        return _json(fields, fields)
    line = row.encode() if isinstance(row, str) else bytes(row)
    if row_format.gzip and line.startswith(GZIP_MAGIC):  # the handler has compressed it already
        try:
            line = gzip.decompress(line)
        except (OSError, EOFError) as error:
            raise ValueError(f"the row for {name!r:.200} is damaged gzip: {error}") from error
    return line.removesuffix(b"\n")


def cells_of(fields: Mapping[Any, object]) -> dict[str, str]:
    """Return the CSV cells of a row by column: null and NaN are empty, and a nested value is JSON.

    Raises:
        ValueError: The row is empty, or a value has no form as text.
    """
    if not fields:
        raise ValueError("a CSV row needs at least one column")
    cells = {str(key): cell_of(key, value) for key, value in fields.items()}
    "".join([*cells, *cells.values()]).encode()  # fails now, with its own record
    return cells


def cell_of(column: object, value: object) -> str:
    """Return one cell; see `cells_of`."""
    if value is None or (isinstance(value, float) and math.isnan(value)):
        return ""
    if isinstance(value, enum.Enum):
        return cell_of(column, value.value)
    if isinstance(value, str | int | float):
        return str(value)
    if isinstance(value, dict | list | tuple):
        return json_of(value, str(column))
    try:
        form = form_of(value)
    except TypeError as error:
        if type(value).__str__ is object.__str__:
            raise ValueError(f"{column}: {error}") from error
        return str(value)
    if form is not None and isinstance(value, date | time | timedelta):
        return str(value)
    return cell_of(column, form)


def json_of(value: object, column: str) -> str:
    """Return a column's value as JSON, or raise a `ValueError` that names the column."""
    return _json(value, {column: value}).decode()


def _json(value: object, named: object) -> bytes:
    try:
        return dumps(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(fault_in(named) or str(error)) from error


def csv_line(values: Iterable[object], delimiter: str = ",") -> bytes:
    """Return values as a row of CSV, without a line terminator."""
    text = StringIO()
    # Some Python versions quote only the characters of the writer's own line terminator.
    csv.writer(text, delimiter=delimiter).writerow(values)
    return text.getvalue().removesuffix("\r\n").encode()


def joined(lines: Iterable[bytes], row_format: RowFormat) -> bytes:
    """Return the content of a file with these lines; it can be appended to another such file."""
    text = b"\n".join([*lines, b""])
    return gzip.compress(text, _GZIP_LEVEL, mtime=0) if row_format.gzip else text
