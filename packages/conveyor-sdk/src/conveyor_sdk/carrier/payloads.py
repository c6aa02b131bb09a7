"""Extracts the payloads from a request's records, leaving their other fields serialized.

Cython compiles this file as `_payloads`, with the C types in `_payloads.pxd`. Interpreted, it gives
the same results slowly, so callers have their own fast Python code.
"""

from __future__ import annotations

_PAYLOAD = 0x0A


def cut_payloads(data: bytes, at: int, lengths: bytes) -> tuple[list[bytes], list[bytes]]:
    """Extract the payload of each record in a run.

    Args:
        data: A protobuf message with a run of valid `records` fields.
        at: The start of the run.
        lengths: The size of each field, as a u32 column.

    Returns:
        The payloads, and the other fields of each record, serialized. The second list is empty if
            no record has other fields.

    Raises:
        ValueError: The records do not match `at` and `lengths`.
    """
    payloads: list[bytes] = []
    others: list[bytes] = []
    for place in range(len(lengths) // 4):
        stop = at + _read_u32(lengths, 4 * place)
        if at < 0 or stop <= at or stop > len(data):
            raise ValueError("a record is not inside of the message")
        start = _content(data, at + 1, stop, True)
        if start == stop:
            payloads.append(b"")
            rest = b""
        elif start and data[start] == _PAYLOAD and _content(data, start + 1, stop, True):
            payloads.append(_part(data, _content(data, start + 1, stop, True), stop))
            rest = b""
        else:
            payload, rest = _split(data, start, stop)
            payloads.append(payload)
        if rest and not others:
            others = [b""] * place
        if rest or others:
            others.append(rest)
        at = stop
    return payloads, others


def has_digits(payload: bytes, count: int) -> bool:
    """Return whether `payload` has `count` consecutive digits, inspecting few of its bytes."""
    size = len(payload)
    at = count - 1
    while 0 <= at < size:
        start = at
        while start >= 0 and _is_digit(payload[start]):
            start -= 1
            if at - start == count:
                return True
        at = start + count
    return False


def _is_digit(byte: int) -> bool:
    return 0x30 <= byte <= 0x39


def _split(data: bytes, at: int, end: int) -> tuple[bytes, bytes]:
    """Return a record's payload, and its other fields in one piece."""
    payload = b""
    others: list[bytes] = []
    kept = at
    while at < end:
        start = _content(data, at + 1, end, False) if at else 0
        if not start:
            raise ValueError("a record has unknown fields")
        stop = start + _number(data, at + 1)
        if data[at] == _PAYLOAD:
            payload = _part(data, start, stop)
            if kept < at:
                others.append(_part(data, kept, at))
            kept = stop
        at = stop
    others.append(_part(data, kept, end))
    return payload, b"".join(others)


def _content(data: bytes, at: int, end: int, whole: bool) -> int:
    """Return the start of the content whose length is at `at`.

    Returns:
        The start, or 0 if the content extends beyond `end` or, with `whole`, ends before it.
    """
    size = 0
    shift = 0
    while at < end and shift < 35:
        byte = data[at]
        at += 1
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            fits = size == end - at if whole else size <= end - at
            return at if fits else 0
        shift += 7
    return 0


def _number(data: bytes, at: int) -> int:
    """Return the varint at `at`, which has already been validated."""
    value = 0
    shift = 0
    while data[at] >= 0x80:
        value |= (data[at] & 0x7F) << shift
        shift += 7
        at += 1
    return value | data[at] << shift


def _read_u32(column: bytes, at: int) -> int:
    b0, b1, b2, b3 = column[at], column[at + 1], column[at + 2], column[at + 3]
    return b0 | b1 << 8 | b2 << 16 | b3 << 24


def _part(data: bytes, start: int, end: int) -> bytes:
    return data[start:end]
