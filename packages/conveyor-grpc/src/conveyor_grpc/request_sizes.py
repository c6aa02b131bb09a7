"""Rejects requests that would cost far more time and memory than their size suggests.

An element of a repeated protobuf field can take only two bytes, so a message within the size limit
can have millions. Parsing can multiply the size a hundredfold, and iterating over the elements
blocks the event loop. The elements of a large request are therefore counted in its serialized form,
before it is parsed. Submessages without repeated fields are skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, NamedTuple, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message

from conveyor_grpc.errors import InvalidRequestError, TooLargeError

ELEMENTS_MAX = 200_000
"""The limit over all lists of a request. A source with 10,000 partitions needs 20,000."""
UNCHECKED_BYTES_MAX = 2 * ELEMENTS_MAX
"""A request of at most this size cannot exceed `ELEMENTS_MAX`."""
FIELDS_MAX = 1 << 19
"""The limit on scanned fields of any kind. A relayed batch of 1 MiB cannot exceed it."""
_DEPTH_MAX = 100
_VARINT, _SIZED = 0, 2
_BYTES_OF = {1: 8, 3: 0, 4: 0, 5: 4}
"""The value sizes of the other wire types. A group's fields count as fields of its parent."""
_TEXTS = (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES)
_CONTINUED = bytes(range(0x80, 0x100))


def bounded_parser(parse: Callable[[bytes], Any] | None) -> Callable[[bytes], Any] | None:
    """Wrap a request parser so that it raises errors that can be returned to the caller.

    The wrapper raises `InvalidRequestError` for a malformed message, and `TooLargeError` for more
    than `ELEMENTS_MAX` elements. If `parse` is None, requests stay as bytes and the result is None.
    """
    if parse is None:
        return None

    def parsed(data: bytes) -> Any:
        try:
            if len(data) > UNCHECKED_BYTES_MAX and isinstance(empty := parse(b""), Message):
                _Count(data).add(cast(Descriptor, empty.DESCRIPTOR), 0, len(data), _DEPTH_MAX)
            return parse(data)
        except DecodeError as error:
            raise InvalidRequestError(f"cannot parse the request: {error}") from None

    return parsed


class _Field(NamedTuple):
    """A field that is repeated or may contain repeated fields."""

    name: str
    is_list: bool
    packs: bool
    """Whether the elements are numbers, which may be packed into one field."""
    within: Descriptor | None
    """The field's message type, if it may contain repeated fields."""


@cache
def _counted(message: Descriptor) -> Mapping[int, _Field]:
    """Return the fields of a message that need counting, by field number."""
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
    """The running element and field counts of one request."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._elements = self._fields = 0

    def add(self, message: Descriptor, at: int, end: int, depth: int) -> None:
        """Count the message between two byte offsets.

        Raises:
            TooLargeError: The request exceeds a limit.
            DecodeError: The request is malformed.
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
                raise DecodeError(f"invalid wire type {form}")
            if at + size > end or not depth:
                raise DecodeError("a field is truncated or nested too deeply")
            self._fields += 1
            if self._fields > FIELDS_MAX:
                raise TooLargeError(
                    f"the request has more than {FIELDS_MAX:,} fields; split it into smaller "
                    "requests"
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
        # A varint ends with a byte below 0x80. No router request has packed fixed-width numbers.
        count = len(self._data[at : at + size].translate(None, _CONTINUED)) if packed else 1
        self._elements += count
        if self._elements > ELEMENTS_MAX:
            raise TooLargeError(
                f"the lists of the request have more than {ELEMENTS_MAX:,} elements (limit "
                f"reached in {field.name}); split it into smaller requests"
            )

    def _number(self, at: int) -> tuple[int, int]:
        """Return the varint at an offset, and the offset after it."""
        value = shift = 0
        for byte in self._data[at : at + 10]:
            at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value, at
            shift += 7
        raise DecodeError("a varint is truncated or too long")
