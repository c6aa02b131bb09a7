"""Inspects and rewrites the types inside lists, structs, maps and dictionaries."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pyarrow as pa


def inner_types(kind: pa.DataType) -> Iterator[pa.DataType]:
    """Yield a type and every type inside it."""
    yield kind
    if pa.types.is_dictionary(kind):
        yield from inner_types(kind.value_type)
    elif isinstance(kind, pa.BaseExtensionType):
        yield from inner_types(kind.storage_type)
    else:
        for place in range(kind.num_fields):
            yield from inner_types(kind.field(place).type)


def retyped(kind: pa.DataType, change: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Apply `change` to every type inside a list, struct or map, or else to the type itself."""

    def of_field(field: pa.Field) -> pa.Field:
        return field.with_type(retyped(field.type, change))

    if pa.types.is_struct(kind):
        return pa.struct(map(of_field, kind))
    if pa.types.is_map(kind):
        return pa.map_(of_field(kind.key_field), of_field(kind.item_field), kind.keys_sorted)
    if pa.types.is_list(kind):
        return pa.list_(of_field(kind.value_field))
    if pa.types.is_large_list(kind):
        return pa.large_list(of_field(kind.value_field))
    if pa.types.is_fixed_size_list(kind):
        return pa.list_(of_field(kind.value_field), kind.list_size)
    return change(kind)
