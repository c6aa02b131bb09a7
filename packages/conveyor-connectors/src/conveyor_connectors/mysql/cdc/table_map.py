"""Decodes rows with the table map event that precedes them, so no schema history is needed.

The `mysql-replication` package is not used because it changes values: it reads an empty `SET` and a
zero date as null, and the year 0 as 1900.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from uuid import UUID

from pymysql.constants import FIELD_TYPE as T

from conveyor_connectors.mysql.cdc import wire
from conveyor_connectors.mysql.cdc.binary_json import json_text
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.cdc.wire import Buffer
from conveyor_connectors.shared.sql.schema import Column

Reader = Callable[[Buffer], Any]

_INTEGERS = {T.TINY: 1, T.SHORT: 2, T.INT24: 3, T.LONG: 4, T.LONGLONG: 8}
_TIMES = {
    17: ("timestamptz", wire.read_timestamp),
    18: ("timestamp", wire.read_datetime),
    19: ("time", wire.read_time),
}
_NUMBERS = {*_INTEGERS, T.FLOAT, T.DOUBLE, T.NEWDECIMAL, T.YEAR}
_META_BYTES = {
    **dict.fromkeys((*_INTEGERS, T.YEAR, T.DATE), 0),
    **dict.fromkeys((*_TIMES, T.FLOAT, T.DOUBLE, T.BLOB, T.GEOMETRY, T.JSON), 1),
    **dict.fromkeys((T.VARCHAR, T.STRING, T.BIT, T.NEWDECIMAL), 2),
}
_BINARY_COLLATION = 63
# The fields of the optional metadata. Collations are either a default with exceptions, or a list.
_SIGNS, _NAMES, _SETS, _ENUMS, _KEY, _PREFIX_KEY = 1, 4, 5, 6, 8, 9
_TEXT_COLLATIONS, _LABEL_COLLATIONS = (2, 3), (10, 11)


@dataclass(slots=True)
class _Logged:
    """A column in the binlog's terms."""

    name: str
    code: int
    meta: int
    is_unsigned: bool = False
    collation: int = _BINARY_COLLATION
    labels: list[bytes] = field(default_factory=list)


class TableMap:
    """A table as it was when its rows were logged.

    Args:
        data: The event, after the table's name.
        server: The server that has sent it.
        current: The columns in the catalog. Only they distinguish MariaDB's `JSON`, `UUID` and
            `INET6` from strings.

    Raises:
        ValueError: The event is malformed or incomplete.
    """

    def __init__(self, data: Buffer, server: Server, current: Mapping[str, Column]) -> None:
        logged, key = _parse(data, is_mariadb=server.is_mariadb)
        pairs = [_column(one, server, current.get(one.name)) for one in logged]
        self.key = tuple(logged[at].name for at in key)
        self._readers = [reader for _, reader in pairs]
        self.columns = [column for column, _ in pairs]
        # MariaDB appends a hidden column for each unique index on a long value.
        while (name := self.columns[-1].name).startswith("DB_ROW_HASH_") and name not in current:
            self.columns.pop()

    def rows(self, data: Buffer, images: int) -> Iterator[list[list[Any]]]:
        """Yield the images of each row of an event. An update has two: before and after."""
        count = data.packed()
        size, every = (count + 7) // 8, (1 << len(self._readers)) - 1
        if any(data.integer(size) & every != every for _ in range(images)):
            raise ValueError("a row was logged without binlog_row_image = FULL")
        while data:
            yield [self._image(data, data.integer(size)) for _ in range(images)]

    def _image(self, data: Buffer, nulls: int) -> list[Any]:
        values = [None if nulls >> at & 1 else read(data) for at, read in enumerate(self._readers)]
        return values[: len(self.columns)]


def _each(data: bytes, read: Reader) -> list[Any]:
    buffer, values = Buffer(data), []
    while buffer:
        values.append(read(buffer))
    return values


def _parse(data: Buffer, *, is_mariadb: bool) -> tuple[list[_Logged], list[int]]:
    codes, metas = data.string(), Buffer(data.string())
    data.take((len(codes) + 7) // 8)
    extra = dict(_each(data.read(), lambda one: (one.integer(1), one.string())))
    if _NAMES not in extra:
        raise ValueError("a row was logged without binlog_row_metadata = FULL")
    names = _each(extra[_NAMES], Buffer.string)
    columns = [_logged(name.decode(), code, metas) for name, code in zip(names, codes, strict=True)]

    def having(*wanted: int) -> list[_Logged]:
        return [one for one in columns if one.code in wanted]

    for at, one in enumerate(having(*_NUMBERS)):
        one.is_unsigned = bool(extra[_SIGNS][at // 8] & 128 >> at % 8)
    texts = having(T.STRING, T.VARCHAR, T.BLOB, *[T.GEOMETRY] * is_mariadb)
    for group, fields in ((texts, _TEXT_COLLATIONS), (having(T.ENUM, T.SET), _LABEL_COLLATIONS)):
        default, listed = (_each(extra.get(one, b""), Buffer.packed) for one in fields)
        exceptions = dict(zip(default[1::2], default[2::2], strict=True))
        for at, one in enumerate(group):
            one.collation = listed[at] if listed else exceptions.get(at, default[0])
    for code, number in ((T.ENUM, _ENUMS), (T.SET, _SETS)):
        labels = Buffer(extra.get(number, b""))
        for one in having(code):
            one.labels = [labels.string() for _ in range(labels.packed())]
    key, prefixed = (_each(extra.get(one, b""), Buffer.packed) for one in (_KEY, _PREFIX_KEY))
    return columns, key or prefixed[::2]


def _logged(name: str, code: int, metas: Buffer) -> _Logged:
    if code not in _META_BYTES:
        raise ValueError(f"column {name!r} has the unsupported type {code}")
    meta = metas.integer(_META_BYTES[code])
    if code == T.STRING:  # The first byte has the real type, and two inverted bits of the length.
        code, meta = meta & 255 | 0x30, meta >> 8 | (~meta & 0x30) << 4
    return _Logged(name, code, meta)


def _column(logged: _Logged, server: Server, current: Column | None) -> tuple[Column, Reader]:
    name, code, meta = logged.name, logged.code, logged.meta
    if code in _NUMBERS or code == T.BIT:
        return _number(logged)
    if code in _TIMES:
        return Column(name, _TIMES[code][0], scale=meta), partial(_TIMES[code][1], scale=meta)
    if code == T.DATE:
        return Column(name, "date"), wire.read_date
    if code in (T.ENUM, T.SET):
        return Column(name, "text"), _labels(logged, server)
    prefix = 1 + (meta > 255) if code in (T.STRING, T.VARCHAR) else meta
    kind, convert = _string(logged, server, current or Column(name, "other"))
    return Column(name, kind), lambda data: convert(data.take(data.integer(prefix)))


def _number(logged: _Logged) -> tuple[Column, Reader]:
    name, code, (high, low) = logged.name, logged.code, divmod(logged.meta, 256)
    if code in _INTEGERS:
        size, signed = _INTEGERS[code], not logged.is_unsigned
        column = Column(name, "integer", bits=8 * size, is_unsigned=not signed)
        return column, lambda data: data.integer(size, signed=signed)
    if code == T.NEWDECIMAL:
        column = Column(name, "decimal", precision=low, scale=high)
        return column, lambda data: wire.read_decimal(data, low, high)
    if code == T.YEAR:
        return Column(name, "integer"), lambda data: (year := data.integer(1)) and 1900 + year
    if code == T.BIT:
        column = Column(name, "integer", bits=8 * high + low, is_unsigned=True)
        return column, lambda data: int.from_bytes(data.take(high + (low > 0)))
    unpack = struct.Struct("<f" if code == T.FLOAT else "<d").unpack
    return Column(name, "float", bits=8 * low), lambda data: unpack(data.take(low))[0] + 0.0


def _labels(logged: _Logged, server: Server) -> Reader:
    labels = list(map(server.decoder(logged.collation), logged.labels))

    def read(data: Buffer) -> str:
        number = data.integer(logged.meta)
        if logged.code == T.ENUM:
            return labels[number - 1] if number else ""
        return ",".join(one for at, one in enumerate(labels) if number >> at & 1).lstrip(",")

    return read


def _string(logged: _Logged, server: Server, current: Column) -> tuple[str, Callable[[bytes], Any]]:
    if logged.code == T.JSON:
        return "json", json_text
    if logged.collation != _BINARY_COLLATION:
        is_json = server.is_mariadb and current.kind == "json"
        return "json" if is_json else "text", server.decoder(logged.collation)
    size = logged.meta if logged.code == T.STRING else 0  # BINARY is logged without its padding.
    if (current.declared, size) == ("uuid", 16):
        return "uuid", lambda value: str(UUID(bytes=value.ljust(size, b"\0")))
    if (current.declared, size) in (("inet4", 4), ("inet6", 16)):
        return "text", lambda value: server.address_text(value.ljust(size, b"\0"))
    return "binary", lambda value: value.ljust(size, b"\0")
