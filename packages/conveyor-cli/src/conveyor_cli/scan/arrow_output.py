"""Print Arrow tables as text, JSON, CSV or Parquet.

JSON and CSV show bytes as text if they are printable, and as `base64:…` otherwise. Parquet
preserves all types.
"""

from __future__ import annotations

import base64
import sys
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any

import click
import pyarrow as pa
from pyarrow.csv import write_csv
from pyarrow.parquet import write_table

from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.scan.csv_formulas import escape_formula

FORMS = ("table", "json", "csv", "parquet")


def print_arrow(
    rows: pa.Table,
    form: str,
    *,
    kind: str,
    missing: Mapping[str, str],
    escape_formulas: bool = True,
) -> None:
    """Print the rows. Only JSON output includes `missing`."""
    if form == "parquet":
        write_table(rows, pa.PythonFile(sys.stdout.buffer, "w"))
        sys.stdout.buffer.flush()
    elif form == "csv":
        texts = _in_text(rows)
        write_csv(_without_formulas(texts) if escape_formulas else texts, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    elif form == "json":
        cells = [{name: _plain(cell) for name, cell in row.items()} for row in rows.to_pylist()]
        gone = [{"name": name, "reason": reason} for name, reason in missing.items()]
        print_data({"kind": "Rows", "table": kind, "rows": cells, "missing": gone}, "json")
    elif rows.num_rows:
        columns = [name.upper() for name in rows.column_names]
        cells_of = ([_cell(cell) for cell in row.values()] for row in rows.to_pylist())
        print_lines(table(columns, cells_of))
    else:
        click.echo("no rows on the sidecars that responded" if missing else "no rows", err=True)


def is_binary_for_people(form: str) -> bool:
    """Return whether the output would be binary data on a terminal."""
    return form == "parquet" and sys.stdout.isatty()


def text_of(data: bytes) -> str:
    """Return bytes as text if they are printable, or else in base64."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    if all(character.isprintable() or character in "\n\r\t" for character in text):
        return text
    return f"base64:{base64.b64encode(data).decode()}"


def _in_text(rows: pa.Table) -> pa.Table:
    """Convert the columns that Arrow cannot write as CSV to strings."""
    for place, field in enumerate(rows.schema):
        if not _is_written_by_arrow(field.type):
            cells = (_plain(cell) for cell in rows.column(place).to_pylist())
            texts = [None if cell is None else str(cell) for cell in cells]
            rows = rows.set_column(place, field.name, pa.array(texts, pa.string()))
    return rows


def _is_written_by_arrow(kind: pa.DataType) -> bool:
    """Whether a column holds plain strings, or values that cannot contain text."""
    types = pa.types
    checks = (types.is_string, types.is_primitive, types.is_decimal, types.is_null)
    return any(check(kind) for check in checks) and not types.is_interval(kind)


def _without_formulas(rows: pa.Table) -> pa.Table:
    """Return a table in which no string and no column name is a spreadsheet formula."""
    for place, field in enumerate(rows.schema):
        if pa.types.is_string(field.type):
            texts = [text and escape_formula(text) for text in rows.column(place).to_pylist()]
            rows = rows.set_column(place, field.name, pa.array(texts, pa.string()))
    return rows.rename_columns([escape_formula(name) for name in rows.column_names])


def _plain(cell: Any) -> Any:
    """Convert a cell to a JSON-compatible value."""
    if isinstance(cell, bytes):
        return text_of(cell)
    if isinstance(cell, datetime):
        return cell.isoformat().replace("+00:00", "Z")
    if isinstance(cell, Decimal) and cell.as_tuple().exponent == 0:
        return int(cell)  # SQL returns sums of integers as decimals.
    if isinstance(cell, dict):
        return {str(name): _plain(one) for name, one in cell.items()}
    if isinstance(cell, list):
        return [_plain(one) for one in cell]
    return cell if isinstance(cell, str | int | float | bool | None) else str(cell)


def _cell(cell: Any) -> Any:
    if isinstance(cell, datetime):
        return cell.strftime("%Y-%m-%d %H:%M:%SZ" if cell.tzinfo else "%Y-%m-%d %H:%M:%S")
    return _plain(cell)
