"""Positions: where to resume, as user code writes them and as they travel.

With stable offsets the handler yields each record's own offset, an integer from 0 that grows; the
position that travels is the next offset to read, 8 bytes big-endian, so that positions sort as
bytes. The identity of a log may follow (`log_offsets.py`). Without stable offsets, a position is
what the handler finds handy (text, a number, bytes, a datetime, a small JSON value) and means
"resume after this record". A position that plain JSON can hold comes back as that JSON value; any
other is stored with its types (`typed_positions.py`).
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
    """How a source's positions become bytes and come back."""

    def encode(self, position: object) -> bytes:
        """Return the bytes of where to resume after a record that was yielded with `position`."""

    def decode(self, data: bytes) -> object:
        """Return what the handler gets as `resume` for these bytes."""


class OpaquePositions:
    """Positions as the handler likes them."""

    def encode(self, position: object) -> bytes:
        """Return the bytes of `position`.

        Raises:
            CodecError: It has no stored form, or it is too long.
        """
        if isinstance(position, bytes):
            data = _BYTES + position
        elif position is None:
            raise CodecError("None is no position: it would mean the start")
        else:
            data = _stored(position)
        if len(data) > POSITION_BYTES_MAX:
            raise CodecError(f"a position has {len(data)} bytes; at most {POSITION_BYTES_MAX}")
        return data

    def decode(self, data: bytes) -> object:
        """Return the position that `data` stands for.

        Raises:
            CodecError: This SDK did not write it.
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
    """Integers that name the record itself and are the same at every replay."""

    def encode(self, position: object) -> bytes:
        """Return the position after the record at offset `position`.

        Raises:
            CodecError: It is not an integer from 0 on.
        """
        return (checked_offset(position) + 1).to_bytes(8, "big")

    def decode(self, data: bytes) -> object:
        """Return the next offset to read.

        Raises:
            CodecError: It is no position of a source with stable offsets.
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
            f"the position {depicted(position)} has no JSON form ({error}); use text, a number,"
            " bytes, a datetime, or a tuple of these"
        ) from error


def checked_offset(position: object) -> int:
    """Return `position` if it is an offset.

    Raises:
        CodecError: It is not.
    """
    if (
        type(position) is not int
        and not isinstance(position, bool)
        and isinstance(position, Integral)
    ):
        position = int(position)  # a NumPy integer
    if type(position) is not int or not 0 <= position <= OFFSET_MAX:
        raise CodecError(
            "with stable_offsets the second of the pair is an integer from 0 on, at most "
            f"{OFFSET_MAX}, not {depicted(position)}"
        )
    return position
