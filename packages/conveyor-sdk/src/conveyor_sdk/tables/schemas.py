"""Converts a table to a declared schema, and describes how two schemas differ."""

from __future__ import annotations

import pyarrow as pa

from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.casts import lossless_cast
from conveyor_sdk.tables.json_texts import flat


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Select the columns of `schema` and cast them. Only floating-point columns may round.

    Raises:
        CodecError: A column is missing, or a value does not fit its declared type.
    """
    columns = [_cast(table, field) for field in schema]
    for field, column in zip(schema, columns, strict=True):
        if column.null_count and not field.nullable:
            raise CodecError(
                f"column {field.name!r} is null; correct the row, or make the field nullable in "
                "schema="
            )
    return pa.Table.from_arrays(columns, schema=schema)


def _cast(table: pa.Table, field: pa.Field) -> pa.Array | pa.ChunkedArray:
    if field.name not in table.schema.names:
        raise CodecError(
            f"column {field.name!r} is missing; add it upstream, or remove it from schema="
        )
    if table[field.name].type == field.type:
        return table[field.name]
    values = flat(table[field.name])
    try:
        return lossless_cast(values, field.type)
    except pa.ArrowException as error:
        why = str(error)[:200]
    raise CodecError(
        f"column {field.name!r} has type {values.type} instead of the declared {field.type} "
        f"({why}); correct the data, or change schema="
    )


def change_between(before: pa.Schema, now: pa.Schema) -> str:
    """Describe the first column of `before` that is missing or has another type, if any."""
    types = dict(zip(now.names, now.types, strict=True))
    for field in before:
        if field.name not in types:
            return f"column {field.name!r} is missing"
        if types[field.name] != field.type and not pa.types.is_null(field.type):
            return f"column {field.name!r} changed from {field.type} to {types[field.name]}"
    return ""
