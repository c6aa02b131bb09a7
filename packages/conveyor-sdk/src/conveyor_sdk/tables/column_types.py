"""Replaces the column types that other stages would misread or cannot process."""

from __future__ import annotations

import importlib.util

import pyarrow as pa

from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.nested_types import inner_types

_VIEWS = {pa.string_view().id: pa.large_string(), pa.binary_view().id: pa.large_binary()}
_OF_PANDAS = ("pandas.period", "pandas.interval")


def portable(table: pa.Table) -> pa.Table:
    """Replace views, which cannot be sliced, and the periods and intervals of pandas.

    Raises:
        CodecError: A column has periods or intervals that cannot be converted.
    """
    for place, field in enumerate(table.schema):
        kind = field.type
        if (plain := _VIEWS.get(kind.id)) is not None:
            table = table.set_column(place, field.with_type(plain), table[place].cast(plain))
        elif _is_of_pandas(field) and importlib.util.find_spec("pandas"):
            from conveyor_sdk.tables.pandas_frames import stored_as_texts  # noqa: PLC0415

            table = table.set_column(place, field.name, stored_as_texts(table[place], field))
        elif _is_of_pandas(field) or _contains_pandas_type(kind):
            raise CodecError(
                f"column {field.name!r} has pandas periods or intervals, which can be converted "
                "only in a column of their own and with pandas installed; convert them to strings"
            )
    return table


def _is_of_pandas(field: pa.Field) -> bool:
    """Until pandas has registered its types, their names are in the field's metadata."""
    if (metadata := field.metadata) and b"ARROW:extension:name" in metadata:
        return metadata[b"ARROW:extension:name"].decode(errors="replace") in _OF_PANDAS
    return getattr(field.type, "extension_name", "") in _OF_PANDAS


def _contains_pandas_type(kind: pa.DataType) -> bool:
    if not kind.num_fields and not isinstance(kind, pa.DictionaryType):
        return False
    return any(
        getattr(one, "extension_name", "") in _OF_PANDAS
        or any(_is_of_pandas(one.field(place)) for place in range(one.num_fields))
        for one in inner_types(kind)
    )
