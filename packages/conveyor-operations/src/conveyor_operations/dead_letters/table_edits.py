"""Edit a dead-lettered table or row as JSON without changing its column types. Needs pyarrow."""

from __future__ import annotations

import json

import pyarrow as pa

from conveyor_operations.errors import RejectedError
from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.json_rows import TableBuilder, to_records
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.wire.record_pb2 import Record

_ARROW_STREAM = b"\xff\xff\xff\xff"


def json_lines(record: Record) -> list[bytes]:
    """Return a table's rows as JSON, except those that have dead letters of their own."""
    return list(_rows(record, _decoded(record.payload)).values())


def row_problem(row_schema: bytes, payload: bytes) -> str:
    """Return why a JSON row does not fit a serialized schema, or an empty string."""
    try:
        _row(pa.ipc.read_schema(pa.py_buffer(row_schema)), payload)
    except (ValueError, OSError) as error:
        return str(error)
    return ""


def edited_table(record: Record, given: bytes) -> bytes:
    """Return a table's new payload, given an Arrow IPC stream or the edited `json_lines`.

    Raises:
        RejectedError: The input is invalid, or has another number of rows.
    """
    if given.startswith(_ARROW_STREAM):
        _require_rows(_decoded(given).num_rows, record.table.rows)
        return given
    table = _decoded(record.payload)
    rows, lines = _rows(record, table), given.strip().splitlines()
    _require_rows(len(lines), len(rows))
    parts, end = [], 0
    for number, ((index, before), line) in enumerate(zip(rows.items(), lines, strict=True), 1):
        if line == before:
            continue  # An unchanged row is not converted.
        try:
            parts += [table.slice(end, index - end), _row(table.schema, line)]
        except (ValueError, RecursionError) as error:
            raise RejectedError(
                f"line {number} does not fit the table: {error}",
                "correct it; to change the columns, give an Arrow IPC stream with --file",
            ) from None
        end = index + 1
    return ipc.encode(pa.concat_tables([*parts, table.slice(end)]).combine_chunks())


def _rows(record: Record, table: pa.Table) -> dict[int, bytes]:
    skipped, rows = set(record.skipped_rows), to_records(table, Columns()).payloads
    return {index: row for index, row in enumerate(rows) if index not in skipped}


def _row(schema: pa.Schema, payload: bytes) -> pa.Table:
    """Convert a JSON row, or raise `ValueError`."""
    row = json.loads(payload)
    if not isinstance(row, dict):
        raise ValueError("a row must be a JSON object")
    _require_fields(row, pa.struct(list(schema)))
    built = TableBuilder(schema).build([payload])
    if built.faults:
        raise ValueError(built.faults[0].partition("; correct the record")[0])
    return built.table


def _require_fields(value: object, kind: pa.DataType) -> None:
    """Reject unknown and missing fields, which the conversion would drop or set to null."""
    if isinstance(value, dict) and pa.types.is_struct(kind):
        if odd := sorted(value.keys() ^ {field.name for field in kind}):
            named = (f"{name!r} is {'unknown' if name in value else 'missing'}" for name in odd)
            raise ValueError(", ".join(named))
        for field in kind:
            _require_fields(value[field.name], field.type)
    elif isinstance(value, list) and kind.num_fields == 1:
        for item in value:
            _require_fields(item, kind.field(0).type)


def _decoded(payload: bytes) -> pa.Table:
    try:
        return ipc.decode(payload)
    except CodecError as error:
        raise RejectedError(f"the table is not a valid Arrow stream: {error.__cause__}") from None


def _require_rows(given: int, wanted: int) -> None:
    if given != wanted:
        raise RejectedError(
            f"the edited table has {given} rows instead of {wanted}",
            "keep every row in its place, because its record ID derives from its index",
        )
