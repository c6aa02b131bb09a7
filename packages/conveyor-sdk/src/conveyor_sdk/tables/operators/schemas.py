"""Keeps stored rows compatible with new ones: a stage's column types only ever widen.

An incompatible table is rejected when it arrives, so stored rows can always be merged later.
"""

from __future__ import annotations

from collections.abc import Collection

import pyarrow as pa

from conveyor_sdk.errors import Reject
from conveyor_sdk.tables.json_texts import is_bytes, is_text

_FAMILIES = (
    pa.types.is_integer,
    pa.types.is_floating,
    pa.types.is_decimal,
    pa.types.is_timestamp,
    pa.types.is_nested,
    is_text,
    is_bytes,
)
"""Types widen only within one of these. Durations do not, because their sums store no unit."""


def plain(schema: pa.Schema) -> pa.Schema:
    """Return a schema without metadata and dictionaries, in which every column is nullable."""
    return pa.schema([(field.name, _plain_type(field.type)) for field in schema])


def _plain_type(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_dictionary(kind):
        return _plain_type(kind.value_type)
    if pa.types.is_decimal(kind) and kind.bit_width < 128:
        return pa.decimal128(kind.precision, kind.scale)
    return pa.float32() if pa.types.is_float16(kind) else kind


def widened(known: pa.Schema, new: pa.Schema, keys: Collection[str]) -> pa.Schema:
    """Return the schema that holds the rows of both schemas.

    Raises:
        Reject: A column has incompatible types, or a key column is nested.
    """
    types = dict(zip(known.names, known.types, strict=True))
    for field in plain(new):
        name, kind = field.name, field.type
        if name in keys and pa.types.is_nested(kind):
            raise Reject(
                f"column {name!r} has the nested type {kind} and cannot be a key; extract its "
                "fields into columns in an upstream transform"
            )
        wider = _wider(types.get(name, kind), kind, is_key=name in keys)
        if wider is None:
            raise Reject(
                f"column {name!r} has the type {kind}, but this stage has received it as "
                f"{types[name]}; convert the column in an upstream transform"
            )
        types[name] = wider
    return pa.schema(types)


def _wider(one: pa.DataType, other: pa.DataType, *, is_key: bool) -> pa.DataType | None:
    both = one, other
    if one == other or pa.types.is_null(other):
        return one
    if pa.types.is_null(one):
        return other
    if pa.uint64() in both and any(map(pa.types.is_signed_integer, both)):
        return None
    if any(map(pa.types.is_integer, both)) and any(map(pa.types.is_floating, both)):
        return None if is_key else pa.float64()  # Different integers can become the same float.
    is_exact = all(pa.types.is_integer(kind) or pa.types.is_decimal(kind) for kind in both)
    if not (is_exact or any(all(map(family, both)) for family in _FAMILIES)):
        return None
    try:
        schemas = [pa.schema({"": kind}) for kind in both]
        return pa.unify_schemas(schemas, promote_options="permissive").types[0]
    except pa.ArrowException:
        return None


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Convert a table to a schema that was widened for it. Missing columns are null."""
    if table.schema.equals(schema):
        return table
    names = set(table.column_names)
    columns = [
        table[one.name].cast(one.type, safe=False)
        if one.name in names
        else pa.nulls(len(table), one.type)
        for one in schema
    ]
    return pa.Table.from_arrays(columns, schema=schema)
