"""The rows of one batch as columns, whether they arrived as a table or as JSON records."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import chain
from operator import itemgetter
from typing import Any

import msgspec
import pyarrow as pa

from conveyor_connectors.shared.change_records import TOMBSTONE
from conveyor_connectors.shared.column_types import HEADER, parse_types
from conveyor_connectors.shared.sql.dialect import Columns
from conveyor_connectors.shared.sql.schema import spelling
from conveyor_connectors.shared.sql.writing.arrays import portable_type
from conveyor_connectors.shared.sql.writing.values import KeyText
from conveyor_sdk import Reject
from conveyor_sdk.destinations.formats.table_columns import columns_of
from conveyor_sdk.wire import record_pb2

FIELDS_MAX = 2000
"""No database has more columns. It also bounds the memory for records with disjoint fields."""

_decode = msgspec.json.Decoder(float_hook=Decimal).decode


@dataclass(slots=True)
class Rows:
    """Rows before they are matched to a table.

    Attributes:
        count: The number of rows.
        fields: The values by field. An omitted field is None.
        types: The types that the sender has named, by field.
        shapes: The fields that each row has, or None if every row has all.
        deletes: The indexes of the rows that are only a key to delete.
        faults: By index, why a record is not a row.
        versions: The version of each row, if they are upserts from a running aggregate.
    """

    count: int
    fields: Columns
    types: dict[str, str]
    shapes: list[tuple[str, ...]] | None = None
    deletes: set[int] = field(default_factory=set)
    faults: dict[int, str] = field(default_factory=dict)
    versions: Sequence[str] = ()


def is_tombstone(record: record_pb2.Record) -> bool:
    """Return whether a record deletes its key."""
    return record.headers.get(TOMBSTONE) == "true"


def table_rows(table: pa.Table) -> Rows:
    """Return the rows of an Arrow table.

    Raises:
        ValueError: A column cannot be written.
    """
    if len(set(table.column_names)) < table.num_columns:
        raise ValueError("two columns have the same name. Rename one")
    types = _schema_types(table.schema)
    fields = columns_of(table)
    for name, kind in zip(table.column_names, table.schema.types, strict=True):
        if getattr(kind, "extension_name", "") == "arrow.json":
            fields[name] = [
                None if one is None else _decode(one) for one in fields[name].to_pylist()
            ]
    return Rows(table.num_rows, fields, types)


def json_rows(
    payloads: Sequence[bytes], records: Sequence[record_pb2.Record], keys: Sequence[str]
) -> Rows:
    """Return the rows of JSON records. Numbers keep all their digits.

    Raises:
        Reject: The records have too many fields.
    """
    headers: dict[str, None] = {}
    deletes = {}
    for index, record in enumerate(records):
        found = record.headers
        if HEADER in found:
            headers[found[HEADER]] = None
        if is_tombstone(record):
            deletes[index] = record.key
    rows = parsed_rows(payloads, deletes, keys)
    for schema in filter(None, dict.fromkeys(record.row_schema for record in records)):
        with suppress(pa.ArrowException, OSError):  # A redriven row of a table.
            rows.types |= _schema_types(pa.ipc.read_schema(pa.py_buffer(schema)))
    for header in headers:
        rows.types |= parse_types(header)
    return rows


def parsed_rows(
    payloads: Sequence[bytes], deletes: Mapping[int, bytes], keys: Sequence[str]
) -> Rows:
    """Like `json_rows`, without types. `deletes` has the record keys of tombstones by index."""
    rows = Rows(len(payloads), {}, {}, deletes=set(deletes))
    objects = []
    for index, payload in enumerate(payloads):
        try:
            if index in deletes:
                value = _deleted_key(payload, deletes[index], keys)
            elif type(value := _decode(payload)) is not dict:
                raise ValueError("the record is not a JSON object")
        except (ValueError, ArithmeticError, RecursionError) as error:
            is_syntax = type(error) is not ValueError
            rows.faults[index] = (
                f"the record is not valid JSON: {error}" if is_syntax else str(error)
            )
            value = {}
        objects.append(value)
    if len(set(map(len, objects))) == 1 and len(objects[0]) <= FIELDS_MAX:
        with suppress(KeyError):  # Usually all records have the same fields.
            rows.fields = {name: list(map(itemgetter(name), objects)) for name in objects[0]}
            return rows
    shapes = list(map(tuple, objects))
    distinct = dict.fromkeys(shapes)
    names = dict.fromkeys(chain.from_iterable(distinct))
    if len(names) > FIELDS_MAX:
        raise Reject(f"the record has more than {FIELDS_MAX} fields")
    rows.fields = {name: [one.get(name) for one in objects] for name in names}
    rows.shapes = shapes if any(len(shape) < len(names) for shape in distinct) else None
    return rows


def _schema_types(schema: pa.Schema) -> dict[str, str]:
    return {one.name: portable_type(one.type) for one in schema}


def _deleted_key(payload: bytes, key: bytes, keys: Sequence[str]) -> dict[str, Any]:
    """Return the key columns of a tombstone, from its value or else from its record's key."""
    if not keys:
        return {}
    for data in (payload, key):
        value = None
        with suppress(ValueError, ArithmeticError, RecursionError):
            value = _decode(data)
        if isinstance(value, dict) and all(names := [spelling(one, value) for one in keys]):
            return {name: value[name] for name in names if name}
    if len(keys) > 1 and isinstance(value, list) and len(value) == len(keys):
        return dict(zip(keys, value, strict=True))
    if len(keys) > 1 or not key:
        raise ValueError(f"the tombstone's key does not have the columns {', '.join(keys)}")
    try:
        return {keys[0]: KeyText(key.decode())}
    except UnicodeDecodeError:
        return {keys[0]: key}
