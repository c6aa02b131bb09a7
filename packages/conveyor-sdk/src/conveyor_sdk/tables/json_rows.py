"""Converts the rows of a table to JSON records, and JSON records to a table."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.json_texts import objects, texts
from conveyor_sdk.tables.json_values import MISFITS, field_array, widened
from conveyor_sdk.tables.row_metadata import Columns, row_keys, row_times
from conveyor_sdk.values import json_text
from conveyor_sdk.values.json_forms import depicted, kind_name
from conveyor_sdk.wire import record_pb2

_PAYLOAD_HEAD_BYTES = 8
_FEW_ROWS = 32
_SIMPLE_TYPES = frozenset(
    [pa.null(), pa.bool_(), pa.int32(), pa.int64(), pa.float64(), pa.string(), pa.large_string()]
    + [pa.timestamp(unit, zone) for unit in ("s", "ms", "us") for zone in (None, "UTC")]
)
_TIME_RANGE_US = range(-62_135_596_800 * 10**6, 253_402_300_800 * 10**6)


class JsonRows(NamedTuple):
    """One record for each row of a table.

    Attributes:
        payloads: Each row as a JSON object.
        others: The other fields of each record, serialized.
        faults: By index, why a row cannot be sent. Such a row still has its entry in both lists,
            with NaN and the infinities as strings.
    """

    payloads: list[bytes]
    others: list[bytes]
    faults: dict[int, str]


def to_records(table: pa.Table, columns: Columns, inherited: bytes = b"") -> JsonRows:
    """Convert rows to JSON records.

    Args:
        table: The rows.
        columns: The columns with their keys and event times.
        inherited: Serialized record fields for every row. `columns` override them.

    Raises:
        CodecError: One of `columns` is missing, or does not hold times.
    """
    if not table.num_rows:
        return JsonRows([], [], {})
    faults: dict[int, str] = {}
    payloads = _few_payloads(table) or _payloads(table, faults)
    others = _metadata(table, columns, inherited, faults)
    room = RECORD_BYTES_MAX - _PAYLOAD_HEAD_BYTES
    if max(map(len, payloads)) + max(map(len, others)) > room:
        for row, (payload, other) in enumerate(zip(payloads, others, strict=True)):
            if (size := len(payload) + len(other)) > room:
                faults[row] = oversize_row(table.slice(row, 1), size)
    return JsonRows(payloads, others, faults)


def _few_payloads(table: pa.Table) -> list[bytes] | None:
    """Encode a small table of simple types through Python, which has no cost per column."""
    if table.num_rows > _FEW_ROWS or not _SIMPLE_TYPES.issuperset(table.schema.types):
        return None
    try:
        return list(map(json_text.dumps, table.to_pylist()))
    except (ValueError, OverflowError):
        return None


def _payloads(table: pa.Table, faults: dict[int, str]) -> list[bytes]:
    names = table.column_names
    found = [texts(column) for column in table.columns]
    for place, name in enumerate(names):
        if found[place].null_count:
            rows = pc.indices_nonzero(found[place].is_null()).to_pylist()
            found[place] = texts(table[place], lenient=True).fill_null("null")
            for row in rows:
                faults[row] = (
                    f"column {name!r} has the value {found[place][row].as_py()[:60]}, which a "
                    "JSON record cannot hold; replace it with null, or take tables downstream"
                )
    return list(objects(names, found, table.num_rows).cast(pa.large_binary()).to_pylist())


def oversize_row(row: pa.Table, size: int) -> str:
    """Return the message for a table of one row that exceeds the record size limit."""
    name = max(row.column_names, key=lambda name: row[name].nbytes)
    return (
        f"a row has {size} bytes, most of them in column {name!r}, and the limit is "
        f"{RECORD_BYTES_MAX}; store large values elsewhere and send a reference"
    )


def _metadata(
    table: pa.Table, columns: Columns, inherited: bytes, faults: dict[int, str]
) -> list[bytes]:
    """Serialize each distinct key and event time once, and join them on columns."""
    if not any(columns):
        return [inherited] * table.num_rows
    rest = record_pb2.Record.FromString(inherited)
    parts = []
    if columns.key:
        rest.ClearField("key")
        parts.append(_fields(row_keys(table, columns.key), _key_field))
    if columns.event_time:
        default = record_pb2.Record()
        if rest.HasField("event_time"):
            default.event_time.CopyFrom(rest.event_time)
            rest.ClearField("event_time")
        times = _fields(row_times(table, columns.event_time).cast(pa.int64()), _time_field)
        for row in pc.indices_nonzero(pc.equal(pc.binary_length(times), 0)).to_pylist():
            faults[row] = (
                f"the event time in column {columns.event_time!r} is outside the years 1 to 9999; "
                "check the column's unit"
            )
        parts.append(times.fill_null(default.SerializeToString()))
    ends = (rest.SerializeToString(deterministic=True), b"")
    joined = pc.binary_join_element_wise(*parts, *(pa.scalar(one, parts[0].type) for one in ends))
    found: list[bytes] = joined.to_pylist()
    return found


def _fields(values: pa.Array, field: Callable[[Any], bytes]) -> pa.Array:
    distinct = values.dictionary_encode()
    fields = pa.array(list(map(field, distinct.dictionary.to_pylist())), pa.large_binary())
    return fields.take(distinct.indices)


def _key_field(key: bytes) -> bytes:
    return record_pb2.Record(key=key).SerializeToString()


def _time_field(microseconds: int) -> bytes:
    if microseconds not in _TIME_RANGE_US:
        return b""
    record = record_pb2.Record()
    moment = record.event_time
    moment.seconds, moment.nanos = microseconds // 10**6, microseconds % 10**6 * 1_000
    return record.SerializeToString()


class Built(NamedTuple):
    """A table that was made from records.

    Attributes:
        table: A row for each record that fits.
        kept: The indexes of those records.
        faults: By index, why each other record does not fit.
    """

    table: pa.Table
    kept: Sequence[int]
    faults: dict[int, str]


class TableBuilder:
    """Converts JSON records to tables.

    Args:
        schema: The tables' schema. Other fields of a record are ignored, and missing ones are null.
            If None, the schema is inferred, and later records can only widen it.

    Attributes:
        inferred: The types so far. A build replaces this dictionary and never changes it.
    """

    def __init__(self, schema: pa.Schema | None = None) -> None:
        self._declared = schema
        self.inferred: dict[str, pa.DataType] = {}
        is_exact = schema is not None and any("decimal" in str(one) for one in schema.types)
        self._loads = json_text.loads_exact if is_exact else json_text.loads

    def build(self, payloads: Sequence[bytes]) -> Built:
        """Convert the payloads of records."""
        faults: dict[int, str] = {}
        rows = self._parsed(payloads, faults)
        while True:  # Repeated without the misfits, so that they do not widen the schema.
            kept = [place for place in range(len(rows)) if place not in faults]
            good = [rows[place] for place in kept]
            columns = list(self._columns(good))
            schema, arrays = pa.schema([field for field, _ in columns]), []
            for field, values in columns:
                name = field.name
                try:
                    arrays.append(field_array(values, field))
                except MISFITS as error:
                    found = list(_misfits(values, field, 0))
                    for place in found or range(len(good)):
                        why = self._misfit(values[place], field) if found else f"{name}: {error}"
                        faults.setdefault(kept[place], why)
            if len(arrays) == len(columns):
                break
        if self._declared is None:
            self.inferred = dict(zip(schema.names, schema.types, strict=True))
        table = pa.Table.from_arrays(arrays, schema=schema)
        if not arrays:
            why = "the record has no fields, so the table would have no columns; declare schema="
            return Built(table, [], faults | dict.fromkeys(kept, why))
        return Built(table, kept, faults)

    def _columns(self, rows: Sequence[dict[str, Any]]) -> Iterator[tuple[pa.Field, Sequence[Any]]]:
        """Yield each column's declared or widened field, and its values."""
        known, declared = self.inferred, self._declared
        if declared is not None:
            names = declared.names
        elif known.keys() >= set().union(*rows):
            names = list(known)
        else:
            names = list(dict.fromkeys(chain(known, *rows)))
        for name, values in zip(names, _transposed(rows, names), strict=True):
            if declared is None:
                yield pa.field(name, widened(known.get(name, pa.null()), values)), values
            else:
                yield declared.field(name), values

    def _parsed(self, payloads: Sequence[bytes], faults: dict[int, str]) -> list[Any]:
        if self._loads is json_text.loads:
            try:
                rows = json_text.loads_all(payloads)
                if {dict}.issuperset(map(type, rows)):
                    return rows
            except (ValueError, RecursionError):
                pass
        rows = [None] * len(payloads)
        for place, payload in enumerate(payloads):
            try:
                rows[place] = self._row(payload)
            except CodecError as error:
                faults[place] = f"{error}; a table handler needs records that are JSON objects"
        return rows

    def _row(self, payload: bytes) -> object:
        try:
            row = self._loads(payload)
        except (ValueError, RecursionError) as error:
            raise CodecError(f"the payload is not JSON: {error}") from error
        if type(row) is not dict:
            raise CodecError(f"the payload is {kind_name(row)}")
        return row

    def _misfit(self, value: object, field: pa.Field) -> str:
        if value is None:
            return (
                f"column {field.name!r} is missing or null; correct the record, or make the field "
                "nullable in schema="
            )
        origin, verb = ("inferred", "declare") if self._declared is None else ("declared", "change")
        return (
            f"column {field.name!r} has the {origin} type {field.type}, which cannot hold "
            f"{depicted(value)[:100]}; correct the record, or {verb} schema="
        )


def _transposed(rows: Sequence[dict[str, Any]], names: Sequence[str]) -> Sequence[Sequence[Any]]:
    if rows and len(names) > 1:
        with suppress(KeyError):  # Usually every record has every field.
            return list(zip(*map(itemgetter(*names), rows), strict=True))
    return [[row.get(name) for row in rows] for name in names]


def _misfits(values: Sequence[Any], field: pa.Field, first: int) -> Iterator[int]:
    """Yield the indexes of the values that do not fit, counted from `first`."""
    try:
        field_array(values, field)
    except MISFITS:
        if len(values) == 1:
            yield first
        elif values:
            middle = len(values) // 2
            yield from _misfits(values[:middle], field, first)
            yield from _misfits(values[middle:], field, first + middle)
