"""Parses the messages of a logical replication stream: version 1 of `pgoutput`, in text format."""

from __future__ import annotations

import struct
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

UNCHANGED = object()
"""Stands for a large (TOAST) value that an update has not changed, and therefore not logged."""
Values = list[Any]
"""For each column its text, None or `UNCHANGED`."""

EPOCH = datetime(2000, 1, 1, tzinfo=UTC)
_BODY = 26
"""The offset after the header of `XLogData` and the type of the message in it."""
_DATA, _KEEPALIVE = b"wk"
_INSERT, _DELETE, _BEGIN, _COMMIT, _RELATION, _TRUNCATE = b"IDBCRT"
_NEW, _OLD_KEY, _OLD_ROW = b"NKO"
_TEXT, _NULL, _UNCHANGED = b"tnu"
_IGNORED = b"OYM"
"""Replication origins, type names and logical messages."""

_number = struct.Struct("!I").unpack_from
_begin = struct.Struct("!QqI").unpack_from
_commit = struct.Struct("!9xQ8x").unpack_from


class MalformedMessageError(ValueError):
    """The server has sent something that is not a message of the protocol."""


class Keepalive(msgspec.Struct):
    """The server has sent every transaction that was committed before `lsn`."""

    lsn: int


class Begin(msgspec.Struct):
    """Starts a transaction, whose commit record begins at `lsn`."""

    lsn: int
    time: datetime
    xid: int


class Commit(msgspec.Struct):
    """Ends a transaction, whose commit record ends at `lsn`."""

    lsn: int


class Attribute(msgspec.Struct):
    """A column of a `Relation`. `is_identity` is set if a delete logs its value."""

    name: str
    type_oid: int
    modifier: int
    is_identity: bool


class Relation(msgspec.Struct):
    """The columns of a table at the time of the changes that follow."""

    oid: int
    attributes: list[Attribute]


class Change(msgspec.Struct, gc=False):
    """An insert, update or delete. Unless `has_old_row`, `old` has only the replica identity."""

    oid: int
    is_insert: bool
    old: Values | None
    new: Values | None
    has_old_row: bool


class Truncate(msgspec.Struct):
    """A `TRUNCATE` of one or more tables."""

    oids: tuple[int, ...]


Message = Keepalive | Begin | Commit | Relation | Change | Truncate


def parse(data: bytes) -> Message | None:
    """Return a message, or None for one that does not matter to the source.

    Raises:
        MalformedMessageError: The message is incomplete or unknown.
    """
    try:
        if data[0] == _KEEPALIVE:
            return Keepalive(*struct.unpack("!xQ9x", data))
        kind = data[_BODY - 1] if data[0] == _DATA else 0
        return _change(data, kind) if kind in b"UID" else _other(data, kind)
    except (IndexError, ValueError, OverflowError, struct.error) as error:
        raise MalformedMessageError(f"{len(data)} bytes: {error}") from None


def _change(data: bytes, kind: int) -> Change:
    at = _BODY + 4
    first = data[at]
    old = new = None
    if kind != _INSERT and first in (_OLD_KEY, _OLD_ROW):
        old, at = _values(data, at + 1)
    if kind != _DELETE:
        if data[at] != _NEW:
            raise ValueError("the new row is missing")
        new, at = _values(data, at + 1)
    if at != len(data):
        raise ValueError("the length does not match the row")
    return Change(_number(data, _BODY)[0], kind == _INSERT, old, new, first == _OLD_ROW)


def _values(data: bytes, at: int) -> tuple[Values, int]:
    values: Values = []
    count = data[at] << 8 | data[at + 1]
    at += 2
    for _ in range(count):
        kind = data[at]
        at += 1
        if kind == _TEXT:
            start = at + 4
            at = start + _number(data, at)[0]
            values.append(data[start:at].decode())
        elif kind == _NULL:
            values.append(None)
        elif kind == _UNCHANGED:
            values.append(UNCHANGED)
        else:
            raise ValueError(f"unknown value type {kind}")
    return values, at


def _other(data: bytes, kind: int) -> Message | None:
    if kind == _BEGIN:
        lsn, microseconds, xid = _begin(data, _BODY)
        return Begin(lsn, EPOCH + timedelta(0, 0, microseconds), xid)
    if kind == _COMMIT:
        return Commit(*_commit(data, _BODY))
    if kind == _RELATION:
        return _relation(data)
    if kind == _TRUNCATE:
        return Truncate(struct.unpack_from(f"!{_number(data, _BODY)[0]}I", data, _BODY + 5))
    if kind in _IGNORED:
        return None
    raise ValueError(f"unknown message type {kind}")


def _relation(data: bytes) -> Relation:
    schema_end = data.index(0, _BODY + 4)
    name_end = data.index(0, schema_end + 1)
    (count,) = struct.unpack_from("!H", data, name_end + 2)
    at, attributes = name_end + 4, []
    for _ in range(count):
        end = data.index(0, at + 1)
        type_oid, modifier = struct.unpack_from("!Ii", data, end + 1)
        name = data[at + 1 : end].decode()
        attributes.append(Attribute(name, type_oid, modifier, bool(data[at] & 1)))
        at = end + 9
    return Relation(_number(data, _BODY)[0], attributes)
