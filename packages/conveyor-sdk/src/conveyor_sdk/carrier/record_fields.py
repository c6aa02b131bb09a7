"""Serializes and parses a record's key, type, headers and event time without protobuf.

Each function handles only plain, valid metadata. For anything else it returns None, and the caller
uses protobuf, which also supplies the error.

Cython compiles this file as `_record_fields`, with the C types in `_record_fields.pxd`.
Interpreted, it gives the same results slowly, so callers check `native.COMPILED`.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

_KEY, _TYPE, _HEADER, _EVENT_TIME = 0x12, 0x1A, 0x22, 0x2A
_HEADER_NAME, _HEADER_TEXT = 0x0A, 0x12
_SECONDS, _NANOS = 0x08, 0x10

_U64 = 0xFFFFFFFFFFFFFFFF
_BEFORE_EPOCH_S, _RANGE_S = 62_135_596_800, 315_537_897_600
"""The seconds from the start of the year 1 to 1970, and to the end of the year 9999."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TIME_BYTES_MAX = 19
_PREFIX_BYTES_MAX = 11

Fields = tuple[bytes, str, dict[str, str], datetime | None]
"""Key, type, headers and event time."""


def serialized(key: Any, kind: Any, headers: Any, event_time: Any) -> bytes | None:
    """Return the fields of a `Record` message that has this metadata."""
    if type(key) is not bytes or type(kind) is not str or type(headers) is not dict:
        return None
    try:
        middle = _texts(kind, headers) if kind or headers else b""
    except (TypeError, UnicodeError):
        return None
    size = len(middle)
    out = bytearray(_PREFIX_BYTES_MAX + len(key) + size + _TIME_BYTES_MAX)
    at = _put_field(out, 0, _KEY, key, len(key)) if key else 0
    at = _put_bytes(out, at, middle, size)
    if event_time is not None:
        if type(event_time) is not datetime:
            return None
        try:
            since = event_time - _EPOCH
        except (TypeError, ValueError, OverflowError):  # For example, it has no time zone.
            return None
        days = since.days
        seconds = since.seconds
        micros = since.microseconds
        at = _put_time(out, at, days * 86_400 + seconds, micros * 1_000)
    return _written(out, at)


def parsed(others: list[bytes]) -> list[Fields] | None:
    """Return the metadata of each record, given its serialized fields."""
    found: list[Fields] = []
    last_micros = 0
    last_time = _EPOCH
    for data in others:
        key, kind, time = b"", "", None
        headers: dict[str, str] = {}
        at = 0
        end = len(data)
        while at < end:
            stop = _end(data, at + 1, end)
            if not stop:
                return None
            tag = data[at]
            at = _start(data, at + 1)
            if tag == _KEY:
                key = _part(data, at, stop)
            elif tag == _EVENT_TIME and time is None:
                micros = _micros(data, at, stop)
                if micros < 0:
                    return None
                if micros != last_micros or last_time is _EPOCH:
                    last_micros = micros
                    last_time = _EPOCH + timedelta(
                        0, micros // 1_000_000 - _BEFORE_EPOCH_S, micros % 1_000_000
                    )
                time = last_time
            else:
                try:
                    if tag == _TYPE:
                        kind = _part(data, at, stop).decode()
                    elif tag != _HEADER or not _add_header(headers, data, at, stop):
                        return None
                except UnicodeError:
                    return None
            at = stop
        found.append((key, kind, headers, time))
    return found


def moment(data: bytes) -> int | None:
    """Return the event time in a record's serialized fields, in microseconds of Unix time.

    The result is also None if the record has no event time.
    """
    micros = -1
    at = 0
    end = len(data)
    while at < end:
        stop = _end(data, at + 1, end)
        tag = data[at]
        if not stop or tag >= 0x80 or tag & 7 != 2:
            return None
        if tag == _EVENT_TIME:
            if micros >= 0:
                return None
            micros = _micros(data, _start(data, at + 1), stop)
            if micros < 0:
                return None
        at = stop
    return None if micros < 0 else micros - _BEFORE_EPOCH_S * 1_000_000


def _texts(kind: str, headers: dict[Any, Any]) -> bytes:
    """Serialize the type and the headers."""
    parts = [_field(_TYPE, kind.encode())] if kind else []
    for name, text in headers.items():
        if type(name) is not str or type(text) is not str:
            raise TypeError("a header is not a string")
        entry = _field(_HEADER_NAME, name.encode()) + _field(_HEADER_TEXT, text.encode())
        parts.append(_field(_HEADER, entry))
    return b"".join(parts)


def _field(tag: int, content: bytes) -> bytes:
    out = bytearray(_PREFIX_BYTES_MAX + len(content))
    return _written(out, _put_field(out, 0, tag, content, len(content)))


def _put_field(out: bytearray, at: int, tag: int, content: bytes, size: int) -> int:
    out[at] = tag
    return _put_bytes(out, _put_number(out, at + 1, size), content, size)


def _put_bytes(out: bytearray, at: int, content: bytes, size: int) -> int:
    for place in range(size):
        out[at + place] = content[place]
    return at + size


def _put_number(out: bytearray, at: int, value: int) -> int:
    while value > 0x7F:
        out[at] = value & 0x7F | 0x80
        value >>= 7
        at += 1
    out[at] = value
    return at + 1


def _put_time(out: bytearray, at: int, seconds: int, nanos: int) -> int:
    end = at + 2
    if seconds:
        out[end] = _SECONDS
        end = _put_number(out, end + 1, seconds & _U64)
    if nanos:
        out[end] = _NANOS
        end = _put_number(out, end + 1, nanos)
    out[at] = _EVENT_TIME
    out[at + 1] = end - at - 2
    return end


def _written(out: bytearray, end: int) -> bytes:
    return bytes(out[:end])


def _add_header(headers: dict[str, str], data: bytes, at: int, end: int) -> bool:
    """Add the header entry between `at` and `end`. Return whether it is a name and a value."""
    middle = _end(data, at + 1, end)
    if not middle or _end(data, middle + 1, end) != end:
        return False
    if data[at] != _HEADER_NAME or data[middle] != _HEADER_TEXT:
        return False
    name = _part(data, _start(data, at + 1), middle).decode()
    headers[name] = _part(data, _start(data, middle + 1), end).decode()
    return True


def _micros(data: bytes, at: int, end: int) -> int:
    """Return a `Timestamp` in microseconds since the year 1, or -1 if no `datetime` equals it."""
    seconds = 0
    nanos = 0
    while at < end:
        tag = data[at]
        value = 0
        shift = 0
        while True:
            at += 1
            if at == end or shift > 63:
                return -1
            byte = data[at]
            if shift == 63 and byte > 1:
                return -1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
        at += 1
        if tag == _SECONDS:
            seconds = value
        elif tag == _NANOS:
            nanos = value
        else:
            return -1
    seconds = (seconds + _BEFORE_EPOCH_S) & _U64  # A negative number is in two's complement.
    if seconds >= _RANGE_S or nanos >= 1_000_000_000:
        return -1
    return seconds * 1_000_000 + nanos // 1_000


def _end(data: bytes, at: int, end: int) -> int:
    """Return the end of the content whose length is at `at`, or 0 if it is beyond `end`."""
    size = 0
    shift = 0
    while at < end and shift < 35:
        byte = data[at]
        at += 1
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            return at + size if size <= end - at else 0
        shift += 7
    return 0


def _start(data: bytes, at: int) -> int:
    """Return the start of the content whose validated length is at `at`."""
    while data[at] >= 0x80:
        at += 1
    return at + 1


def _part(data: bytes, start: int, end: int) -> bytes:
    return data[start:end]
