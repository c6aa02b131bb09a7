"""Rows as lines of files: CSV, JSON lines or text."""

from __future__ import annotations

import csv
from collections.abc import Iterable, Mapping
from io import StringIO

from conveyor_sdk.json_text import dumps

Row = Mapping[str, object] | str | bytes


def line_of(row: Row) -> bytes:
    """Return a dictionary as JSON, and text and bytes as they are; without the end of the line."""
    if isinstance(row, Mapping):
        return dumps(row)
    return (row.encode() if isinstance(row, str) else row).removesuffix(b"\n")


def csv_line(values: Iterable[object]) -> bytes:
    """Return values as a row of CSV, without the end of the line."""
    text = StringIO()
    csv.writer(text).writerow(values)  # some Pythons quote only what their own ends of lines have
    return text.getvalue().removesuffix("\r\n").encode()
