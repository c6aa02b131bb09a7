"""The column types of a Delta table, including those that a transaction has yet to add.

Types are immutable, so rolling rows back also rolls back the columns that they introduced. Unlike
an Arrow type, a type here may be incomplete: None stands for a place that has only had nulls.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import NamedTuple, TypeAlias

import pyarrow as pa

from conveyor_sdk.destinations.delta.scalars import Converter, converter_for

_GENERATED = b"delta.generationExpression"
_VARCHAR = b"__CHAR_VARCHAR_TYPE_STRING"
_VARCHAR_LENGTH = re.compile(rb"(?:var)?char\((\d+)\)")


class Scalar(NamedTuple):
    """A type without parts."""

    arrow: pa.DataType
    convert: Converter
    may_widen: bool = False
    """Whether it is a new integer column that can still become a double or a decimal."""


class Field(NamedTuple):
    """A column, a field of a struct, the items of a list or the values of a map."""

    type: Type = None
    nullable: bool = True
    metadata: Mapping[bytes, bytes] | None = None

    @property
    def is_generated(self) -> bool:
        """Whether the table computes the value."""
        return _GENERATED in (self.metadata or ())


class List(NamedTuple):
    """A list."""

    item: Field


class Map(NamedTuple):
    """A map."""

    key: Scalar
    item: Field
    is_fixed: bool = True
    """Whether its type is final. deltalake cannot read a table whose map values gained a field."""


class Struct:
    """A struct, or a whole row."""

    def __init__(self, fields: Mapping[str, Field]) -> None:
        self.fields = fields

    @cached_property
    def converters(self) -> Mapping[str, Converter]:
        """The converter of each scalar field whose type is final."""
        return {
            name: one.type.convert
            for name, one in self.fields.items()
            if isinstance(one.type, Scalar) and not one.type.may_widen
        }

    @cached_property
    def required(self) -> list[str]:
        """The fields that every value must have."""
        return [name for name, one in self.fields.items() if not (one.nullable or one.is_generated)]

    @cached_property
    def spellings(self) -> Mapping[str, str]:
        """Field names by their lower case, because Delta ignores case."""
        return {name.lower(): name for name in self.fields}


Type: TypeAlias = Scalar | List | Map | Struct | None


def scalar(kind: pa.DataType) -> Scalar:
    """Return the scalar type for an Arrow type that Delta has."""
    return Scalar(kind, converter_for(kind))


def struct_of(fields: Iterable[pa.Field]) -> Struct:
    """Return the struct of Arrow fields, with the nearest types that Delta has."""
    return Struct({one.name: _field_of(one) for one in fields})


def _field_of(field: pa.Field) -> Field:
    kind = _type_of(field.type)
    if found := _VARCHAR_LENGTH.fullmatch((field.metadata or {}).get(_VARCHAR, b"")):
        kind = Scalar(pa.string(), converter_for(pa.string(), int(found[1])))
    return Field(kind, field.nullable, field.metadata)


def _type_of(kind: pa.DataType) -> Type:
    types = pa.types
    if types.is_struct(kind):
        return struct_of(kind)
    if types.is_map(kind):
        key = _type_of(kind.key_type)
        return Map(
            key if isinstance(key, Scalar) else scalar(kind.key_type), _field_of(kind.item_field)
        )
    if hasattr(kind, "value_field"):
        return List(_field_of(kind.value_field))
    if types.is_dictionary(kind):
        return _type_of(kind.value_type)
    if types.is_unsigned_integer(kind):
        kind = {8: pa.int16(), 16: pa.int32()}.get(kind.bit_width, pa.int64())
    elif types.is_timestamp(kind):
        kind = pa.timestamp("us", kind.tz and "UTC")
    elif types.is_date(kind):
        kind = pa.date32()
    elif kind in (pa.large_string(), pa.string_view()):
        kind = pa.string()
    elif kind in (pa.large_binary(), pa.binary_view()) or types.is_fixed_size_binary(kind):
        kind = pa.binary()
    return scalar(kind)


def arrow_fields(struct: Struct) -> list[pa.Field]:
    """Return the fields of a struct that have a type."""
    found = (arrow_field(name, one) for name, one in struct.fields.items())
    return [one for one in found if one is not None]


def arrow_field(name: str, field: Field) -> pa.Field | None:
    """Return the typed parts of a field; None if there are none."""
    kind: pa.DataType | None = None
    match field.type:
        case Scalar(arrow):
            kind = arrow
        case Struct() as struct if fields := arrow_fields(struct):
            kind = pa.struct(fields)
        case List(item) if (element := arrow_field("element", item)) is not None:
            kind = pa.list_(element)
        case Map(key, item) if (value := arrow_field("value", item)) is not None:
            kind = pa.map_(key.arrow, value)
    return None if kind is None else pa.field(name, kind, field.nullable, field.metadata)


def untyped(struct: Struct, path: str = "") -> Iterator[str]:
    """Yield the paths of the lists, maps and structs that `arrow_fields` leaves out."""
    for name, field in struct.fields.items():
        kind = field.type
        if kind is not None and arrow_field(name, field) is None:
            yield path + name
            continue
        while isinstance(kind, List | Map):
            kind = kind.item.type
        if isinstance(kind, Struct):
            yield from untyped(kind, f"{path}{name}.")


def extended(stored: Struct, declared: Struct) -> Struct:
    """Return a table's columns and the declared ones that it lacks, which have to be nullable."""
    fields = dict(stored.fields)
    for name, one in declared.fields.items():
        if (known := stored.spellings.get(name.lower())) is None:
            fields[name] = one._replace(nullable=True)
        else:
            fields[known] = _extended_field(fields[known], one)
    return Struct(fields)


def _extended_field(stored: Field, declared: Field) -> Field:
    match stored.type, declared.type:
        case Struct() as one, Struct() as other:
            return stored._replace(type=extended(one, other))
        case List(item), List(other_item):
            return stored._replace(type=List(_extended_field(item, other_item)))
    return stored


def additions(stored: Struct, wanted: Struct) -> Struct:
    """Return the fields that only `wanted` has, each inside its enclosing fields."""
    found = {
        name: _addition(stored.fields[name], one) if name in stored.fields else one
        for name, one in wanted.fields.items()
    }
    return Struct({name: one for name, one in found.items() if one is not None})


def _addition(stored: Field, wanted: Field) -> Field | None:
    match stored.type, wanted.type:
        case Struct() as one, Struct() as other if (new := additions(one, other)).fields:
            return Field(new, stored.nullable)
        case List(item), List(other_item) if new_item := _addition(item, other_item):
            return Field(List(new_item), stored.nullable)
    return None


def has_naive_timestamp(kind: Type) -> bool:
    """Whether a type needs the table feature `timestampNtz`."""
    match kind:
        case Scalar(arrow):
            return bool(arrow == pa.timestamp("us"))
        case Struct():
            return any(has_naive_timestamp(one.type) for one in kind.fields.values())
        case List() | Map():
            return has_naive_timestamp(kind.item.type)
    return False
