"""Iterates over the fields of a serialized protobuf message without its schema."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

B = TypeVar("B", bytes, memoryview)
"""The message's buffer type. Fields are slices of it, so a `memoryview` avoids copies."""

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_VARINT_BYTES_MAX = 10


@dataclass(frozen=True, slots=True)
class Field(Generic[B]):
    """One field in wire format.

    Attributes:
        number: The field number.
        value: The integer of a varint field, or the bytes of any other field.
        raw: The whole field, including its tag and length.
    """

    number: int
    value: B | int
    raw: B


def fields_of(message: B) -> Iterator[Field[B]]:
    """Yield the fields in wire order.

    Raises:
        ValueError: The message is malformed or contains groups, which proto3 does not support.
    """
    start = 0
    while start < len(message):
        tag, at = _varint(message, start)
        number, kind = tag >> 3, tag & 7
        value: B | int
        if kind == _VARINT:
            value, end = _varint(message, at)
        else:
            if kind == _BYTES:
                size, at = _varint(message, at)
            elif kind in (_FIXED64, _FIXED32):
                size = 8 if kind == _FIXED64 else 4
            else:
                raise ValueError(f"field {number} at byte {start} has wire type {kind}")
            end = at + size
            value = message[at:end]
        if number == 0 or end > len(message):
            raise ValueError(f"the field at byte {start} is truncated or invalid")
        yield Field(number, value, message[start:end])
        start = end


def packed_varints(data: bytes | memoryview) -> Iterator[int]:
    """Yield the integers of a packed field.

    Raises:
        ValueError: The last integer is truncated.
    """
    at = 0
    while at < len(data):
        value, at = _varint(data, at)
        yield value


def _varint(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Decode the varint at an offset, and return it with the offset that follows it."""
    value = 0
    for place, byte in enumerate(data[at : at + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << (7 * place)
        if byte < 0x80:
            return value, at + place + 1
    raise ValueError(f"the varint at byte {at} is not terminated")
