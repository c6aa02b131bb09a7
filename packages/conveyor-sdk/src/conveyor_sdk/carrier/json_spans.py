"""Finds the values in JSON lines that have neither nested values nor escapes. It converts nothing.

Cython compiles this file as `_json_spans`, with the C types in `_json_spans.pxd`. Every scan stops
at a line feed, and the data must end with one, so every read is within bounds.
"""

from __future__ import annotations

from typing import Any

# mypy: disable-error-code="name-defined"
# ruff: noqa: F821
# `_json_spans.pxd` declares the same names as C functions.
globals().update(
    _release_gil=lambda: None,
    _acquire_gil=lambda _: None,
    _find=lambda data, byte, start, end: data.find(byte, start, end),
    _eight_bytes=lambda data, at: int.from_bytes(data[at : at + 8]),
    _copy=lambda target, to, data, at, size: memoryview(target).__setitem__(
        slice(to, to + size), data[at : at + size]
    ),
)

_NUMBER_BYTES_MAX = 40
"""With two digits in its exponent, such a number is within the range of every JSON parser."""
_EACH_BYTE = 0x0101010101010101


def find_line_ends(data: bytes, terminator: int, ends: Any) -> int:
    """Store the index after each terminator until `ends` is full, and return their number."""
    text, size, at, count = data, len(data), 0, 0
    thread = _release_gil()
    while count < ends.shape[0]:
        at = _find(text, terminator, at, size) + 1
        if not at:
            break
        ends[count] = at
        count += 1
    _acquire_gil(thread)
    return count


def copy_values(data: bytes, spans: Any, bounds: Any, values: Any) -> None:
    """Fill the buffers of an Arrow string array with one column's result of `find_values`."""
    text, size, line, used = data, len(data), 0, 0
    if spans.shape[1] != 2 or bounds.shape[0] != spans.shape[0] + 1:
        raise ValueError("the bounds do not match the spans")
    bounds[0] = 0
    while line < spans.shape[0]:
        start, end = spans[line, 0], spans[line, 1]
        if end:
            if not 0 <= start <= end <= size or end - start > values.shape[0] - used:
                raise ValueError("a span is outside the data, or the values do not fit")
            _copy(values, used, text, start, end - start)
            used += end - start
        line += 1
        bounds[line] = used


def find_values(data: bytes, columns: bytes, skips_others: bool, spans: Any) -> bool:
    """Store where each value starts and ends, and return whether all lines were understood.

    Args:
        data: Lines that each end with a line feed.
        columns: For each column its kind (the initial of string, number or boolean), the length
            of its name as one byte, and its name.
        skips_others: Whether lines may have other keys.
        spans: Zeros of 64 bits, by column, line, and start or end. A string's span excludes its
            quotes. Null and missing values keep the end 0.
    """
    size, columns_size, at, count = len(data), len(columns), 0, 0
    while at + 1 < columns_size:
        at, count = at + 2 + columns[at + 1], count + 1
    if at != columns_size or spans.shape[0] != count or spans.shape[2] != 2:
        raise ValueError("the spans do not match the columns")
    if not data.endswith(b"\n"):
        return False
    text, names = data, columns
    thread = _release_gil()
    end = _lines(text, size, names, skips_others, spans)
    _acquire_gil(thread)
    return end == size


def _lines(data: bytes, size: int, columns: bytes, skips_others: bool, spans: Any) -> int:
    """Return the end of the last line. Here and below, 0 means that the text is not understood."""
    at, count, column, entry = 0, spans.shape[0], 0, 0
    for line in range(spans.shape[1]):
        if at == size or data[at] != ord("{"):
            return 0
        has_more = True
        while has_more:
            key = _after_spaces(data, at + 1)
            key_end = _after_string(data, key + 1) if data[key] == ord('"') else 0
            at = _after_spaces(data, key_end)
            if not key_end or data[at] != ord(":"):
                return 0
            start = _after_spaces(data, at + 1)
            end = _after_value(data, start, size)
            tried = 0  # The search starts at the last match, as keys tend to keep their order.
            while tried < count and not _is_named(data, key + 1, key_end - 1, columns, entry):
                column, entry, tried = column + 1, entry + 2 + columns[entry + 1], tried + 1
                if column == count:
                    column = entry = 0
            if not end or (tried == count and not skips_others):
                return 0
            if tried < count:
                if spans[column, line, 0] or not _has_kind(data[start], columns[entry]):
                    return 0
                quote = 1 if data[start] == ord('"') else 0
                spans[column, line, 0] = start + quote
                spans[column, line, 1] = 0 if data[start] == ord("n") else end - quote
            at = _after_spaces(data, end)
            has_more = data[at] == ord(",")
        at = _after_word(data, at, b"}\n", 2) or _after_word(data, at, b"}\r\n", 3)
        if not at:
            return 0
    return at


def _is_named(data: bytes, start: int, end: int, columns: bytes, entry: int) -> bool:
    if end - start != columns[entry + 1]:
        return False
    while start < end and data[start] == columns[entry + 2]:
        start, entry = start + 1, entry + 1
    return start == end


def _has_kind(first: int, kind: int) -> bool:
    if first == ord('"'):
        return kind == ord("s")
    return first == ord("n") or kind == (ord("n") if first <= ord("9") else ord("b"))


def _after_value(data: bytes, at: int, size: int) -> int:
    if data[at] == ord('"'):
        at += 1
        while at + 8 < size and _is_plain(_eight_bytes(data, at)):
            at += 8
        return _after_string(data, at)
    return (
        _after_number(data, at)
        or _after_word(data, at, b"null", 4)
        or _after_word(data, at, b"true", 4)
        or _after_word(data, at, b"false", 5)
    )


def _is_plain(word: int) -> bool:
    """Return whether none of eight bytes is a control character, a quote or a backslash.

    Each subtraction sets the top bit of such a byte. Non-ASCII bytes had it set before.
    """
    controls = word - _EACH_BYTE * ord(" ")
    quotes = (word ^ _EACH_BYTE * ord('"')) - _EACH_BYTE
    backslashes = (word ^ _EACH_BYTE * ord("\\")) - _EACH_BYTE
    return not (controls | quotes | backslashes) & ~word & _EACH_BYTE * 0x80


def _after_string(data: bytes, at: int) -> int:
    """Return the end of the string that `at` is inside of."""
    while data[at] >= ord(" ") and data[at] != ord('"') and data[at] != ord("\\"):
        at += 1
    return at + 1 if data[at] == ord('"') else 0


def _after_number(data: bytes, start: int) -> int:
    at = start + 1 if data[start] == ord("-") else start
    at = at + 1 if data[at] == ord("0") else _after_digits(data, at)
    if at and data[at] == ord("."):
        at = _after_digits(data, at + 1)
    if at and (data[at] == ord("e") or data[at] == ord("E")):
        exponent = at + 2 if data[at + 1] == ord("+") or data[at + 1] == ord("-") else at + 1
        at = _after_digits(data, exponent)
        if at > exponent + 2:
            return 0
    return at if at - start <= _NUMBER_BYTES_MAX else 0


def _after_digits(data: bytes, start: int) -> int:
    at = start
    while ord("0") <= data[at] <= ord("9"):
        at += 1
    return at if at > start else 0


def _after_word(data: bytes, at: int, word: bytes, length: int) -> int:
    for index in range(length):
        if data[at + index] != word[index]:
            return 0
    return at + length


def _after_spaces(data: bytes, at: int) -> int:
    while data[at] == ord(" "):
        at += 1
    return at
