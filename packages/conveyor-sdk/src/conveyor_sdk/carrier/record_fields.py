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
    texts = []
    try:
        kind_text = _utf8(kind)
        size = 2 * _PREFIX_BYTES_MAX + len(key) + len(kind_text) + _TIME_BYTES_MAX
        for name, text in headers.items():
            if type(name) is not str or type(text) is not str:
                return None
            first, second = _utf8(name), _utf8(text)
            texts.append(first)
            texts.append(second)
            size += 3 * _PREFIX_BYTES_MAX + len(first) + len(second)
    except UnicodeError:
        return None
    out = bytearray(size)
    at = _put_field(out, 0, _KEY, key, len(key)) if key else 0
    if kind_text:
        at = _put_field(out, at, _TYPE, kind_text, len(kind_text))
    for place in range(0, len(texts), 2):
        at = _put_header(out, at, texts[place], texts[place + 1])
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


def header_values(others: list[bytes], name: bytes) -> list[str] | None:
    """Return one header of each record, or an empty string where it is missing.

    The contents of the other fields are not validated.
    """
    found = []
    last, text = b"", ""
    for data in others:
        at = text_at = text_end = 0
        end = len(data)
        while at < end:
            stop = _end(data, at + 1, end)
            tag = data[at]
            if not stop or tag not in (_KEY, _TYPE, _HEADER, _EVENT_TIME):
                return None
            if tag == _HEADER:
                at = _start(data, at + 1)
                middle = _header_middle(data, at, stop)
                if not middle:
                    return None
                if _equals(data, _start(data, at + 1), middle, name, len(name)):
                    text_at, text_end = _start(data, middle + 1), stop
            at = stop
        if not _equals(data, text_at, text_end, last, len(last)):
            last = _part(data, text_at, text_end)
            try:
                text = last.decode()
            except UnicodeError:
                return None
        found.append(text)
    return found


def _equals(data: bytes, at: int, end: int, other: bytes, size: int) -> bool:
    if end - at != size:
        return False
    difference = 0
    for place in range(size):
        difference |= data[at + place] ^ other[place]
    return difference == 0


def _utf8(text: str) -> bytes:
    return text.encode()


def _put_header(out: bytearray, at: int, name: bytes, text: bytes) -> int:
    out[at] = _HEADER
    at = _put_number(out, at + 1, _field_size(len(name)) + _field_size(len(text)))
    at = _put_field(out, at, _HEADER_NAME, name, len(name))
    return _put_field(out, at, _HEADER_TEXT, text, len(text))


def _field_size(size: int) -> int:
    """Return the size of a field, including its tag and length."""
    total = size + 2
    while size > 0x7F:
        size >>= 7
        total += 1
    return total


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
    middle = _header_middle(data, at, end)
    if not middle:
        return False
    name = _part(data, _start(data, at + 1), middle).decode()
    headers[name] = _part(data, _start(data, middle + 1), end).decode()
    return True


def _header_middle(data: bytes, at: int, end: int) -> int:
    """Return the end of a header entry's name, or 0 unless the entry is a name and a value."""
    middle = _end(data, at + 1, end)
    if not middle or _end(data, middle + 1, end) != end:
        return 0
    return middle if data[at] == _HEADER_NAME and data[middle] == _HEADER_TEXT else 0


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
