"""The commands of the key-value state machine and their encoding.

The encoding is compact, versioned and canonical: equal commands have equal bytes. A key or value of
the wrong type is rejected when the command is created. Any other invalid command raises
`ValueError` before it is proposed.
"""

from __future__ import annotations

import enum
import struct
from dataclasses import dataclass
from typing import NamedTuple

from conveyor_raft.machines.key_value.keys import KEY_BYTES_MAX, prefix_end

VERSION = 1
TTL_MAX_MS = 100 * 365 * 24 * 3_600_000
_COMMAND = struct.Struct("<BBHiiiQ")
_ABSENT = -1


class KeyValueOperation(enum.IntEnum):
    """The kind of a command. The numbers are stored in the log."""

    PUT = 1
    DELETE = 2
    COMPARE_AND_SET = 3
    DELETE_RANGE = 4
    EXPIRE = 5


@dataclass(frozen=True, slots=True)
class KeyValueCommand:
    """A command for `KeyValueStateMachine`. Create it with one of the class methods.

    A key with `ttl_ms` expires at the first entry whose log time is that much later. Log time
    advances only with new entries, so the leader of a quiet cluster should propose `expire()`
    periodically.
    """

    operation: KeyValueOperation
    key: str
    value: bytes | None = None
    expected: bytes | None = None
    end: str | None = None
    ttl_ms: int = 0

    @classmethod
    def put(cls, key: str, value: bytes, *, ttl_ms: int = 0) -> KeyValueCommand:
        """Set a key. With `ttl_ms=0` it does not expire."""
        _check_types(key, value, ttl_ms=ttl_ms)
        return cls(KeyValueOperation.PUT, key, value, ttl_ms=ttl_ms)

    @classmethod
    def delete(cls, key: str) -> KeyValueCommand:
        """Delete a key if it exists."""
        _check_types(key)
        return cls(KeyValueOperation.DELETE, key)

    @classmethod
    def compare_and_set(
        cls, key: str, expected: bytes | None, value: bytes | None, *, ttl_ms: int = 0
    ) -> KeyValueCommand:
        """Set a key if it has the expected value. None means absent in both arguments."""
        _check_types(key, expected, value, ttl_ms=ttl_ms)
        return cls(KeyValueOperation.COMPARE_AND_SET, key, value, expected, ttl_ms=ttl_ms)

    @classmethod
    def delete_range(cls, start: str, end: str | None = None) -> KeyValueCommand:
        """Delete the keys from `start` (inclusive) to `end` (exclusive)."""
        _check_types(start)
        _check_types("" if end is None else end)
        return cls(KeyValueOperation.DELETE_RANGE, start, end=end)

    @classmethod
    def delete_prefix(cls, prefix: str) -> KeyValueCommand:
        """Delete all keys that start with a prefix."""
        return cls.delete_range(prefix, prefix_end(prefix))

    @classmethod
    def expire(cls) -> KeyValueCommand:
        """Advance the log time, which deletes the keys that have expired."""
        return cls(KeyValueOperation.EXPIRE, "")


class KeyValueResult(NamedTuple):
    """Whether a command changed anything, and the key's previous value."""

    changed: bool
    previous: bytes | None


def encode_command(command: KeyValueCommand) -> bytes:
    """Encode a command.

    Raises:
        ValueError: It is not a `KeyValueCommand`, a key is too long, or the TTL is out of range.
    """
    if not isinstance(command, KeyValueCommand):
        raise ValueError(f"{command!r} is not a KeyValueCommand")
    name, value, expected = command.key.encode(), command.value, command.expected
    end = None if command.end is None else command.end.encode()
    if max(len(name), len(end or b"")) > KEY_BYTES_MAX:
        raise ValueError(f"the key has {len(name)} bytes, but the limit is {KEY_BYTES_MAX}")
    if not 0 <= command.ttl_ms <= TTL_MAX_MS:
        raise ValueError(f"ttl_ms is {command.ttl_ms}; use 1 to {TTL_MAX_MS}, or 0 for no expiry")
    head = _COMMAND.pack(
        VERSION,
        command.operation,
        len(name),
        _length(value),
        _length(expected),
        _length(end),
        command.ttl_ms,
    )
    return b"".join((head, name, value or b"", expected or b"", end or b""))


def decode_command(data: bytes) -> KeyValueCommand:
    """Decode a command.

    Raises:
        ValueError: The data has another version or is malformed.
    """
    check_version(data)
    try:
        _, operation, name_length, *lengths, ttl_ms = _COMMAND.unpack_from(data)
    except struct.error as error:
        raise ValueError(f"the key-value command is truncated ({len(data)} bytes)") from error
    start = _COMMAND.size + name_length
    name = data[_COMMAND.size : start].decode()
    parts: list[bytes | None] = []
    for length in lengths:
        parts.append(None if length == _ABSENT else data[start : start + length])
        start += max(length, 0)
    if start != len(data):
        raise ValueError(f"the key-value command has {len(data)} bytes, but declares {start}")
    value, expected, end = parts
    bound = None if end is None else end.decode()
    return KeyValueCommand(KeyValueOperation(operation), name, value, expected, bound, ttl_ms)


def check_version(data: bytes) -> None:
    """Reject data of another format version."""
    if not data or data[0] != VERSION:
        raise ValueError(
            f"the key-value data has version {data[0] if data else 'none'}, but this release "
            f"supports {VERSION}; run the release that wrote it"
        )


def _check_types(key: object, *values: object, ttl_ms: object = 0) -> None:
    """Check the argument types now, so that the traceback points to the mistake.

    Raises:
        TypeError: An argument has the wrong type.
    """
    if not isinstance(key, str):
        raise TypeError(f"the key {key!r:.100} is not a string")
    for value in values:
        if isinstance(value, str):
            raise TypeError(f"the value of {key!r:.100} is a string; use value.encode()")
        if value is not None and not isinstance(value, bytes | bytearray | memoryview):
            kind = type(value).__name__
            raise TypeError(f"the value of {key!r:.100} has type {kind}, but must be bytes")
    if not isinstance(ttl_ms, int):
        raise TypeError(f"ttl_ms is {ttl_ms!r}, but must be an integer number of milliseconds")


def _length(value: bytes | None) -> int:
    return _ABSENT if value is None else len(value)
