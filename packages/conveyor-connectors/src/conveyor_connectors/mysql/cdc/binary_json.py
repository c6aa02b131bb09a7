"""Converts MySQL's binary JSON to the text that the server prints, without its spaces."""

from __future__ import annotations

import base64
import json
import struct
from decimal import Decimal

from pymysql.constants import FIELD_TYPE

from conveyor_connectors.mysql.cdc.wire import Buffer, datetime_text, read_decimal, time_text

_LITERAL, _DOUBLE, _STRING, _OPAQUE = 4, 11, 12, 15
_SIZES = {_LITERAL: 1, 5: 2, 6: 2, 7: 4, 8: 4, 9: 8, 10: 8}
"""The literal and the integers. Those with an odd code are signed."""


def json_text(stored: bytes) -> str:
    """Return a document's text. The server reads an empty value as `null`."""
    data = Buffer(stored)
    return _value(data, data.integer(1)) if data else "null"


def _value(data: Buffer, code: int) -> str:
    if code < _LITERAL:
        return _container(data, 4 if code & 1 else 2, is_object=code < 2)
    if code == _LITERAL:
        return ("null", "true", "false")[data.integer(1)]
    if code == _DOUBLE:
        return _double(struct.unpack("<d", data.take(8))[0])
    if code == _STRING:
        return _quoted(_string(data).decode())
    if code == _OPAQUE:
        return _opaque(data.integer(1), Buffer(_string(data)))
    return str(data.integer(_SIZES[code], signed=bool(code & 1)))


def _container(data: Buffer, width: int, *, is_object: bool) -> str:
    start, count, _ = data.tell(), data.integer(width), data.integer(width)
    keys = [(data.integer(width), data.integer(2)) for _ in range(count * is_object)]
    entries = [(data.integer(1), data.tell(), data.integer(width)) for _ in range(count)]
    parts = []
    for code, inline, offset in entries:
        data.seek(inline if _SIZES.get(code, 8) <= width else start + offset)
        parts.append(_value(data, code))
    for at, (offset, size) in enumerate(keys):
        data.seek(start + offset)
        parts[at] = f"{_quoted(data.take(size).decode())}:{parts[at]}"
    return f"{{{','.join(parts)}}}" if is_object else f"[{','.join(parts)}]"


def _string(data: Buffer) -> bytes:
    size = shift = 0
    while (byte := data.integer(1)) & 128:
        size, shift = size | (byte & 127) << shift, shift + 7
    return data.take(size | byte << shift)


def _double(value: float) -> str:
    number = Decimal(repr(value)).normalize()
    if -15 <= number.adjusted() < max(15, len(number.as_tuple().digits) - 1):
        return f"{number:f}" + ".0" * value.is_integer()
    return f"{number:e}".replace("+", "")


def _opaque(code: int, data: Buffer) -> str:
    if code == FIELD_TYPE.NEWDECIMAL:
        return read_decimal(data, data.integer(1), data.integer(1))
    if code == FIELD_TYPE.TIME:
        text = time_text(data.integer(8, signed=True), 6)
    elif code in (FIELD_TYPE.DATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP):
        text = datetime_text(data.integer(8), 6)[: 10 if code == FIELD_TYPE.DATE else None]
    elif code == FIELD_TYPE.VAR_STRING:
        text = data.read().decode()
    else:
        text = f"base64:type{code}:{base64.encodebytes(data.read()).decode().rstrip()}"
    return _quoted(text)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
