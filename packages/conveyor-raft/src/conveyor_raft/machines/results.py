"""The encoding of results, which sessions store in order to respond to retries.

A state machine can define `encode_result` and `decode_result` (`ResultCodec`). Otherwise only plain
values are supported: None, bool, int, float, str, bytes, and tuples, lists and dicts of them. Equal
results have equal bytes, decoding preserves the type, and any other type is rejected.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Protocol, runtime_checkable

_LENGTH = struct.Struct("<I")
_FLOAT = struct.Struct("<d")


@runtime_checkable
class ResultCodec(Protocol):
    """The methods of a state machine that encodes its own results."""

    def encode_result(self, result: Any) -> bytes:
        """Encode a result."""
        ...

    def decode_result(self, data: bytes) -> Any:
        """Decode a result."""
        ...


class PlainResults:
    """The codec for results that are plain values."""

    def encode_result(self, result: Any) -> bytes:
        """Encode a plain value.

        Raises:
            TypeError: The result is not a plain value.
        """
        parts: list[bytes] = []
        _encode(result, parts.append)
        return b"".join(parts)

    def decode_result(self, data: bytes) -> Any:
        """Decode a plain value."""
        value, _ = _decode(data, 0)
        return value


def _encode(value: Any, write: Callable[[bytes], None]) -> None:
    kind = type(value)
    if value is None:
        write(b"n")
    elif kind is bool:
        write(b"t" if value else b"f")
    elif kind is int:
        _encode_bytes(b"i", str(value).encode(), write)
    elif kind is float:
        write(b"d" + _FLOAT.pack(value))
    elif kind is str:
        _encode_bytes(b"s", value.encode(), write)
    elif kind is bytes:
        _encode_bytes(b"b", value, write)
    elif kind is tuple or kind is list:
        write((b"(" if kind is tuple else b"[") + _LENGTH.pack(len(value)))
        for item in value:
            _encode(item, write)
    elif kind is dict:
        write(b"{" + _LENGTH.pack(len(value)))
        for key, item in value.items():
            _encode(key, write)
            _encode(item, write)
    else:
        raise TypeError(f"{kind.__name__} is not a plain value")


def _encode_bytes(mark: bytes, data: bytes, write: Callable[[bytes], None]) -> None:
    write(mark + _LENGTH.pack(len(data)))
    write(data)


def _decode(data: bytes, at: int) -> tuple[Any, int]:
    mark = data[at : at + 1]
    at += 1
    if mark in _CONSTANTS:
        return _CONSTANTS[mark], at
    if mark == b"d":
        return _FLOAT.unpack_from(data, at)[0], at + _FLOAT.size
    (length,) = _LENGTH.unpack_from(data, at)
    at += _LENGTH.size
    if mark in _RAW:
        return _RAW[mark](data[at : at + length]), at + length
    items = []
    for _ in range(2 * length if mark == b"{" else length):
        item, at = _decode(data, at)
        items.append(item)
    if mark == b"{":
        return dict(zip(items[::2], items[1::2], strict=True)), at
    return (tuple(items) if mark == b"(" else items), at


_CONSTANTS = {b"n": None, b"t": True, b"f": False}
_RAW: dict[bytes, Callable[[bytes], Any]] = {b"i": int, b"s": bytes.decode, b"b": bytes}
