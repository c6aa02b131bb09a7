"""Keeps stored rows compatible with new ones: a stage's column types only ever widen.

An incompatible table is rejected when it arrives, so stored rows can always be merged later.
"""

from __future__ import annotations

from collections.abc import Collection

import pyarrow as pa
import pyarrow.compute as pc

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
_EXACT_FLOAT = 2**53
"""A 64-bit float holds every integer up to this one."""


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
    return _unified(one, other)


def _unified(one: pa.DataType, other: pa.DataType) -> pa.DataType | None:
    both = one, other
    if pa.types.is_timestamp(other) and other.unit == "ns" != one.unit:
        # Nanoseconds end in the year 2262, so they may not hold the stored times.
        other = pa.timestamp("us", other.tz)
    elif any(map(pa.types.is_decimal, both)):
        one, other = _as_decimal(one), _as_decimal(other)
    try:
        schemas = [pa.schema({"": kind}) for kind in (one, other)]
        wider = pa.unify_schemas(schemas, promote_options="permissive").types[0]
        for kind in both:  # Arrow unifies some types that it cannot cast.
            pa.nulls(1, kind).cast(wider, safe=False)
    except pa.ArrowException:
        return None
    return wider


def _as_decimal(kind: pa.DataType) -> pa.DataType:
    """Replace an integer type by a decimal that holds it. Arrow's choice is one digit short."""
    if not pa.types.is_integer(kind):
        return kind
    return pa.decimal128(len(str(2 ** (kind.bit_width - pa.types.is_signed_integer(kind)))))


def check_times(table: pa.Table, schema: pa.Schema) -> None:
    """Raise `Reject` if `conformed` would change a timestamp of new rows."""
    for field in table.schema:
        if pa.types.is_timestamp(field.type):
            kind = schema.field(field.name).type
            try:
                table[field.name].cast(kind)
            except pa.ArrowInvalid:
                raise Reject(
                    f"column {field.name!r} has a {field.type} value that does not fit {kind}, the "
                    "type that this stage stores; convert the column to one unit in an upstream "
                    "transform"
                ) from None


def large_integers(table: pa.Table, schema: pa.Schema, known: Collection[str]) -> list[str]:
    """Return the columns that have had an integer that a float would round, including `known`.

    Raises:
        Reject: Such a column is a floating-point column in `schema`.
    """
    large = set(known)
    for field in plain(table.schema):
        if field.type in (pa.int64(), pa.uint64()) and field.name not in large:
            extremes = pc.min_max(table[field.name].cast(field.type)).as_py().values()
            if any(abs(one or 0) > _EXACT_FLOAT for one in extremes):
                large.add(field.name)
    for name in large:
        if pa.types.is_floating(schema.field(name).type):
            raise Reject(
                f"column {name!r} has both floats and integers beyond 2**53, which a float would "
                "round; convert the column to one type in an upstream transform"
            )
    return sorted(large)


def compared_as(left: pa.Schema, right: pa.Schema, keys: Collection[str]) -> pa.Schema:
    """Return the types in which the keys of a join's two sides are compared without rounding.

    Raises:
        Reject: A key has no such type.
    """
    types = {}
    for key in keys:
        both = [side.field(key).type if key in side.names else pa.null() for side in (left, right)]
        types[key] = _wider(*both, is_key=True) or _wider(*map(_as_decimal, both), is_key=True)
        if types[key] is None:
            raise Reject(
                f"key column {key!r} has the type {both[0]} on the left and {both[1]} on the "
                "right, which cannot be compared exactly; convert one side to the other's type in "
                "an upstream transform"
            )
    return pa.schema(types)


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
