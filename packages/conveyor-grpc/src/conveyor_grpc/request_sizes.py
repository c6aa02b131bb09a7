"""Refuses requests that would take far more work and memory than their size tells.

What for: in Protocol Buffers an element of a list takes two bytes, so a message within the limit of
its size can have millions. Parsed, each may take a hundred times as much, and whoever looks at all
of them keeps everybody else waiting. So those of a large request are counted in its bytes, before
it is parsed. What has no lists is stepped over.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, NamedTuple, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from conveyor_grpc.errors import InvalidRequestError, TooLargeError

ELEMENTS_MAX = 200_000
"""Of all lists of a request together. A source with ten thousand partitions has twice as many."""
UNSUSPICIOUS_BYTES = 2 * ELEMENTS_MAX
"""In so few bytes there cannot be more."""
FIELDS_MAX = 1 << 19
"""That are looked at, elements or not. In one MiB, which routers relay at a time, are no more."""
_DEPTH_MAX = 100
_VARINT, _SIZED = 0, 2
_BYTES_OF = {1: 8, 3: 0, 4: 0, 5: 4}
"""The other wire types: what follows their tag. The fields of a group count as its neighbours."""
_TEXTS = (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES)
_CONTINUED = bytes(range(0x80, 0x100))


def bounded_parser(parse: Callable[[bytes], Any] | None) -> Callable[[bytes], Any] | None:
    """Return a parser of requests that tells callers what is wrong with theirs.

    It raises `InvalidRequestError` for what is no such message, and `TooLargeError` for one with
    more than `ELEMENTS_MAX` elements. Without a parser, requests are bytes and stay so.
    """
    if parse is None:
        return None

    def parsed(data: bytes) -> Any:
        try:
            if len(data) > UNSUSPICIOUS_BYTES and isinstance(empty := parse(b""), Message):
                _Count(data).add(cast(Descriptor, empty.DESCRIPTOR), 0, len(data), _DEPTH_MAX)
            return parse(data)
        except DecodeError as error:
            raise InvalidRequestError(f"the request cannot be read: {error}") from None

    return parsed


class _Field(NamedTuple):
    """One that is a list, or has some within."""

    name: str
    is_list: bool
    packs: bool
    """Its elements are numbers, of which one field can hold many."""
    within: Descriptor | None
    """Its message, if that may have lists."""


@cache
def _counted(message: Descriptor) -> Mapping[int, _Field]:
    """Return the fields of a message that count, by their numbers."""
    found = {}
    for field in message.fields:
        kind = field.message_type
        deep = kind is not None and any(one.is_repeated or one.message_type for one in kind.fields)
        if field.is_repeated or deep:
            packs = field.is_repeated and kind is None and field.type not in _TEXTS
            within = kind if deep else None
            found[field.number] = _Field(field.name, field.is_repeated, packs, within)
    return found


class _Count:
    """What one request has, as far as it was looked at."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._elements = self._fields = 0

    def add(self, message: Descriptor, at: int, end: int, depth: int) -> None:
        """Count the message between two places.

        Raises:
            TooLargeError: The request has too much.
            DecodeError: It is none.
        """
        counted = _counted(message)
        while at < end:
            tag, at = self._number(at)
            form, size = tag & 7, 0
            if form == _SIZED:
                size, at = self._number(at)
            elif form == _VARINT:
                _, at = self._number(at)
            elif form in _BYTES_OF:
                at += _BYTES_OF[form]
            else:
                raise DecodeError(f"there is no wire type {form}")
            if at + size > end or not depth:
                raise DecodeError("a field is cut off, or nested too deeply")
            self._fields += 1
            if self._fields > FIELDS_MAX:
                raise TooLargeError(
                    f"the request has more than {FIELDS_MAX:,} fields; send less at a time"
                )
            field = counted.get(tag >> 3)
            if field is not None:
                if field.is_list:
                    self._add_elements(field, at, size)
                if field.within is not None and size:
                    self.add(field.within, at, at + size, depth - 1)
            at += size

    def _add_elements(self, field: _Field, at: int, size: int) -> None:
        packed = field.packs and size
        # A number ends with a byte below 0x80. No request to a router has numbers of fixed width.
        count = len(self._data[at : at + size].translate(None, _CONTINUED)) if packed else 1
        self._elements += count
        if self._elements > ELEMENTS_MAX:
            raise TooLargeError(
                f"the lists of the request have more than {ELEMENTS_MAX:,} elements (one is"
                f" {field.name}); send fewer at a time"
            )

    def _number(self, at: int) -> tuple[int, int]:
        """Return the varint at a place, and the place behind it."""
        value = shift = 0
        for byte in self._data[at : at + 10]:
            at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value, at
            shift += 7
        raise DecodeError("a number is cut off, or too long")
