"""Encodes the positions that a source yields, and decodes them for `resume`.

With stable offsets, the handler yields each record's own offset, an increasing non-negative
integer. The encoded position is the next offset to read, as 8 big-endian bytes so that positions
sort bytewise. The identity of a log may follow (`log_offsets.py`).

Without stable offsets, a position is any small value (a string, a number, bytes, a datetime, JSON)
and means "resume after this record". It is stored as plain JSON if possible, and otherwise with
type tags (`typed_positions.py`).
"""

from __future__ import annotations

import json
from numbers import Integral
from typing import Protocol

from conveyor_sdk.carrier import OFFSET_MAX
from conveyor_sdk.errors import CodecError
from conveyor_sdk.positions import typed_positions
from conveyor_sdk.positions.log_offsets import LOG_MARKER
from conveyor_sdk.values.codec import decode_json
from conveyor_sdk.values.json_forms import depicted

POSITION_BYTES_MAX = 1024

_encode_plain = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode

_BYTES = b"b"
_JSON = b"j"
_TYPED = b"t"


class Positions(Protocol):
    """The encoding of a source's positions."""

    def encode(self, position: object) -> bytes:
        """Encode where to resume after a record that was yielded with `position`."""

    def decode(self, data: bytes) -> object:
        """Decode the handler's `resume` argument."""


class OpaquePositions:
    """Positions whose meaning only the handler knows."""

    def encode(self, position: object) -> bytes:
        """Encode `position`.

        Raises:
            CodecError: The position cannot be encoded, or is too long.
        """
        if isinstance(position, bytes):
            data = _BYTES + position
        elif position is None:
            raise CodecError("None is not a valid position, because resume=None means the start")
        else:
            data = _stored(position)
        if len(data) > POSITION_BYTES_MAX:
            raise CodecError(
                f"the position has {len(data)} bytes; the maximum is {POSITION_BYTES_MAX}"
            )
        return data

    def decode(self, data: bytes) -> object:
        """Decode a position.

        Raises:
            CodecError: The data was not written by this SDK.
        """
        if data[:1] == _BYTES:
            return data[1:]
        value = decode_json(data[1:]) if data[:1] in (_JSON, _TYPED) else None
        if not isinstance(value, list) or len(value) != 1:
            raise CodecError(f"the position {data[:32]!r} was not written by this SDK")
        try:
            return value[0] if data[:1] == _JSON else typed_positions.restored(value[0])
        except (ValueError, TypeError, LookupError, ArithmeticError, ImportError) as error:
            raise CodecError(f"the position {data[:32]!r} cannot be read: {error}") from error


class StableOffsets:
    """Integer positions that identify the same record on every replay."""

    def encode(self, position: object) -> bytes:
        """Encode the position after the record at offset `position`.

        Raises:
            CodecError: The offset is not a non-negative integer.
        """
        return (checked_offset(position) + 1).to_bytes(8, "big")

    def decode(self, data: bytes) -> object:
        """Return the next offset to read.

        Raises:
            CodecError: The data was not written by a source with stable offsets.
        """
        if len(data) != 8 and not data.startswith(LOG_MARKER, 8):
            raise CodecError(
                f"the position {data[:32]!r} is not an offset of 8 bytes; was stable_offsets "
                "switched on after positions had been committed?"
            )
        return int.from_bytes(data[:8], "big")


def log_identity(position: bytes) -> bytes:
    """Return the identity of the log in a position with a stable offset; empty if it has none."""
    return position[8 + len(LOG_MARKER) :]


def _stored(position: object) -> bytes:
    """Return plain JSON where possible, which earlier releases can read as well."""
    try:
        try:
            return _JSON + _encode_plain([position]).encode()
        except TypeError:
            tagged = typed_positions.tagged(position)
            prefix = _TYPED if isinstance(tagged, dict | list) else _JSON
            return prefix + _encode_plain([tagged]).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise CodecError(
            f"the position {depicted(position)} has no JSON form ({error}); use a string, a "
            "number, bytes, a datetime, or a tuple of these"
        ) from error


def checked_offset(position: object) -> int:
    """Validate a stable offset and return it as an `int`.

    Raises:
        CodecError: It is not an integer in the allowed range.
    """
    if (
        type(position) is not int
        and not isinstance(position, bool)
        and isinstance(position, Integral)
    ):
        position = int(position)  # a NumPy integer
    if type(position) is not int or not 0 <= position <= OFFSET_MAX:
        raise CodecError(
            f"with stable_offsets the position must be an integer from 0 to {OFFSET_MAX}, not "
            f"{depicted(position)}"
        )
    return position
