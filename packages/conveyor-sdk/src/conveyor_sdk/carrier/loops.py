"""The loops over record bytes and columns that are worth compiling.

Cython compiles this file as `_loops`, with the C types in `_loops.pxd`. Interpreted, it gives the
same results slowly, and an out-of-bounds read raises IndexError, which tests rely on. Callers check
`native.COMPILED` and otherwise use their own fast Python code.

Functions whose names start with `_` take positions that are already validated. All others validate
their arguments, because lengths inside messages come from the network.
"""

from __future__ import annotations

from collections.abc import Callable

# Protobuf tags (number << 3 | wire type) for the fields of `Record`, of its headers, event time
# and table, and for the field that contains it.
_PAYLOAD, _KEY, _TYPE, _HEADER, _EVENT_TIME = 0x0A, 0x12, 0x1A, 0x22, 0x2A
_TABLE = 0x32
_HEADER_NAME, _HEADER_TEXT = 0x0A, 0x12
_ROWS, _KEY_COLUMN, _TIME_COLUMN = 0x08, 0x12, 0x1A
_SECONDS, _NANOS = 0x08, 0x10
_RECORDS = 0x12

_U64 = 0xFFFFFFFFFFFFFFFF


def record_lengths(data: bytes, at: int, opened: bool) -> bytes | None:
    """Return the size of each consecutive `records` field from `at` on.

    Args:
        data: A protobuf message.
        at: The position of the first field.
        opened: Whether to validate each record as well.

    Returns:
        A u32 column, or None if protobuf must parse the message, for example because a record has
            unknown fields or is invalid.
    """
    if at < 0 or at > len(data):
        raise IndexError("the records begin outside of the message")
    lengths = bytearray(4 * _count_records(data, at, len(data)))
    if not _fill_lengths(data, at, len(data), opened, lengths):
        return None
    return bytes(lengths)


def field(data: bytes, at: int, tag: int) -> tuple[int, int]:
    """Return the start and end of the content of the field whose tag is at `at`.

    Args:
        data: A protobuf message.
        at: Any position in it, or its end.
        tag: The one-byte tag of a length-delimited field.

    Returns:
        The bounds, or (0, 0) if no complete field with that tag is there.
    """
    if at < 0 or at >= len(data) or data[at] != tag:
        return 0, 0
    end = _end(data, at + 1, len(data))
    if not end:
        return 0, 0
    return _start(data, at + 1), end


def place_of(data: bytes, at: int, tag: int) -> int:
    """Return the position of the first field with this tag, skipping other fields.

    Args:
        data: A protobuf message.
        at: The start of one of its fields.
        tag: A one-byte tag.

    Returns:
        The position, the message's length if there is no such field, or -1 if protobuf must parse
            the message.
    """
    if at < 0 or at > len(data):
        raise IndexError("the field begins outside of the message")
    return _place_of(data, at, len(data), tag)


def packed_numbers(data: bytes, at: int, end: int) -> bytes | None:
    """Decode a packed field to a u64 column.

    Args:
        data: A protobuf message.
        at: The start of the field's content.
        end: The end of its content.

    Returns:
        The column, or None if the encoding is not one that protobuf writes.
    """
    if at < 0 or at > end or end > len(data):
        raise IndexError("the field is not inside of the message")
    column = bytearray(8 * _count_numbers(data, at, end))
    if not _fill_numbers(data, at, end, column):
        return None
    return bytes(column)


def sum_u32(column: bytes) -> int:
    """Return the sum of a u32 column."""
    return _sum_u32(column, len(column) // 4)


def highest_u32(column: bytes) -> int:
    """Return the maximum of a u32 column, or 0 if it is empty."""
    return _highest_u32(column, len(column) // 4)


def counted_u64(first: int, count: int) -> bytes:
    """Return `first` and the numbers that follow it as a u64 column."""
    if count <= 0:
        return b""
    if first < 0 or first > _U64 - count + 1:
        raise OverflowError("the numbers do not fit into 64 bits")
    column = bytearray(8 * count)
    _count_up(first, count, column)
    return bytes(column)


def first_not_above(column: bytes, least: int) -> int:
    """Return the index of the first number that is below `least` or not above its predecessor.

    Args:
        column: A u64 column.
        least: A 64-bit lower bound.

    Returns:
        The index, or the column's length if all numbers ascend from `least`.
    """
    if least < 0 or least > _U64:
        raise OverflowError("the number does not fit into 64 bits")
    return _first_not_above(column, len(column) // 8, least)


def neighbour_runs(column: bytes) -> tuple[list[int], list[int]]:
    """Return the starts and the exclusive ends of the runs of consecutive numbers.

    Args:
        column: A u64 column.

    Returns:
        Two lists, which are empty if the numbers do not ascend.
    """
    count = len(column) // 8
    starts: list[int] = []
    ends: list[int] = []
    if _first_not_above(column, count, 0) < count:
        return starts, ends
    place = 0
    while place < count:
        starts.append(_read_u64(column, 8 * place))
        place = _run_end(column, place, count)
        last: int = _read_u64(column, 8 * (place - 1))
        ends.append(last + 1)
    return starts, ends


def lineages(
    origin_indexes: bytes, offsets: bytes, paths: bytes, base: Callable[[int, int], bytes]
) -> bytes:
    """Return the concatenated record IDs, each the ID of offset 0 plus the record's offset.

    Args:
        origin_indexes: A u32 column. Empty means all 0.
        offsets: A u64 column.
        paths: A u64 column. Empty means all 0.
        base: Returns the 16-byte ID of offset 0 for an origin index and a path.

    Raises:
        ValueError: The columns have different numbers of records.
    """
    count = len(offsets) // 8
    if len(offsets) % 8 or len(origin_indexes) not in (0, 4 * count):
        raise ValueError("the columns do not fit together")
    if len(paths) not in (0, 8 * count):
        raise ValueError("the columns do not fit together")
    origin_indexes = origin_indexes or bytes(4 * count)
    paths = paths or bytes(8 * count)
    found = bytearray(16 * count)
    place = 0
    while place < count:
        end = _same_origin_end(origin_indexes, paths, place, count)
        first = base(_read_u32(origin_indexes, 4 * place), _read_u64(paths, 8 * place))
        if len(first) != 16:
            raise ValueError("a record ID must have 16 bytes")
        _add_offsets(first, offsets, place, end, found)
        place = end
    return bytes(found)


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


def _number_end(data: bytes, at: int, end: int) -> int:
    """Return the end of the varint at `at`, or 0 if it is too long or truncated."""
    last = at + 10
    while at < end and at < last:
        if data[at] < 0x80:
            return at + 1
        at += 1
    return 0


def _place_of(data: bytes, at: int, end: int, tag: int) -> int:
    while at < end and data[at] != tag:
        other = data[at]
        if other < 0x08 or other >= 0x80:
            return -1
        kind = other & 7
        if kind == 0:
            at = _number_end(data, at + 1, end)
        elif kind == 2:
            at = _end(data, at + 1, end)
        else:
            return -1
        if not at:
            return -1
    return at


def _count_numbers(data: bytes, at: int, end: int) -> int:
    count = 0
    while at < end:
        if data[at] < 0x80:
            count += 1
        at += 1
    return count


def _fill_numbers(data: bytes, at: int, end: int, column: bytearray) -> bool:
    """Write the counted numbers to `column`. Return whether all of them fit in 64 bits."""
    place = 0
    while at < end:
        value = 0
        shift = 0
        while True:
            if at == end or shift > 63:
                return False
            byte = data[at]
            at += 1
            if shift == 63 and byte > 1:
                return False
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
        _write_u64(column, place, value)
        place += 8
    return True


def _is_text(data: bytes, at: int, end: int) -> bool:
    """Return whether these bytes are UTF-8."""
    while at < end:
        byte = data[at]
        at += 1
        if byte < 0x80:
            continue
        if byte < 0xC2 or byte > 0xF4 or at == end:
            return False
        second = data[at]
        if (byte == 0xE0 and second < 0xA0) or (byte == 0xED and second > 0x9F):
            return False
        if (byte == 0xF0 and second < 0x90) or (byte == 0xF4 and second > 0x8F):
            return False
        more = 1 if byte < 0xE0 else 2 if byte < 0xF0 else 3
        if end - at < more:
            return False
        while more:
            if data[at] & 0xC0 != 0x80:
                return False
            at += 1
            more -= 1
    return True


def _is_header(data: bytes, at: int, end: int) -> bool:
    """Return whether these bytes are an entry of `headers`."""
    while at < end:
        tag = data[at]
        stop = _end(data, at + 1, end)
        if not stop or tag not in (_HEADER_NAME, _HEADER_TEXT):
            return False
        if not _is_text(data, _start(data, at + 1), stop):
            return False
        at = stop
    return True


def _is_time(data: bytes, at: int, end: int) -> bool:
    """Return whether these bytes are a `Timestamp`."""
    while at < end:
        if data[at] != _SECONDS and data[at] != _NANOS:
            return False
        at = _number_end(data, at + 1, end)
        if not at:
            return False
    return True


def _is_table(data: bytes, at: int, end: int) -> bool:
    """Return whether these bytes are a `TableInfo`."""
    while at < end:
        tag = data[at]
        stop = _number_end(data, at + 1, end) if tag == _ROWS else _end(data, at + 1, end)
        if not stop or tag not in (_ROWS, _KEY_COLUMN, _TIME_COLUMN):
            return False
        if tag != _ROWS and not _is_text(data, _start(data, at + 1), stop):
            return False
        at = stop
    return True


def _is_record(data: bytes, at: int, end: int) -> bool:
    """Return whether these bytes are a `Record` with only known fields."""
    while at < end:
        tag = data[at]
        stop = _end(data, at + 1, end)
        if not stop:
            return False
        if tag == _TYPE:
            if not _is_text(data, _start(data, at + 1), stop):
                return False
        elif tag == _HEADER:
            if not _is_header(data, _start(data, at + 1), stop):
                return False
        elif tag == _EVENT_TIME:
            if not _is_time(data, _start(data, at + 1), stop):
                return False
        elif tag not in (_PAYLOAD, _KEY) and (
            tag != _TABLE or not _is_table(data, _start(data, at + 1), stop)
        ):
            return False
        at = stop
    return True


def _count_records(data: bytes, at: int, end: int) -> int:
    count = 0
    while at < end and data[at] == _RECORDS:
        at = _end(data, at + 1, end)
        if not at:
            return count
        count += 1
    return count


def _fill_lengths(data: bytes, at: int, end: int, opened: bool, lengths: bytearray) -> bool:
    """Write the size of each counted field. Return whether protobuf would agree."""
    place = 0
    while at < end and data[at] == _RECORDS:
        stop = _end(data, at + 1, end)
        if not stop:
            return False
        start = _start(data, at + 1)
        if start - at > 2 and data[start - 1] == 0:
            return False  # Protobuf would encode this length in fewer bytes.
        if opened and not _is_record(data, start, stop):
            return False
        _write_u32(lengths, place, stop - at)
        place += 4
        at = stop
    return True


# Each number is assembled in one expression, which a C compiler turns into a single load or store.


def _read_u32(data: bytes, at: int) -> int:
    b0, b1, b2, b3 = data[at], data[at + 1], data[at + 2], data[at + 3]
    return b0 | b1 << 8 | b2 << 16 | b3 << 24


def _read_u64(data: bytes, at: int) -> int:
    b0, b1, b2, b3 = data[at], data[at + 1], data[at + 2], data[at + 3]
    b4, b5, b6, b7 = data[at + 4], data[at + 5], data[at + 6], data[at + 7]
    return b0 | b1 << 8 | b2 << 16 | b3 << 24 | b4 << 32 | b5 << 40 | b6 << 48 | b7 << 56


def _write_u32(out: bytearray, at: int, value: int) -> None:
    out[at] = value & 0xFF
    out[at + 1] = value >> 8 & 0xFF
    out[at + 2] = value >> 16 & 0xFF
    out[at + 3] = value >> 24 & 0xFF


def _write_u64(out: bytearray, at: int, value: int) -> None:
    out[at] = value & 0xFF
    out[at + 1] = value >> 8 & 0xFF
    out[at + 2] = value >> 16 & 0xFF
    out[at + 3] = value >> 24 & 0xFF
    out[at + 4] = value >> 32 & 0xFF
    out[at + 5] = value >> 40 & 0xFF
    out[at + 6] = value >> 48 & 0xFF
    out[at + 7] = value >> 56 & 0xFF


def _write_u64_big(out: bytearray, at: int, value: int) -> None:
    """Write a 64-bit number in big-endian order."""
    out[at] = value >> 56 & 0xFF
    out[at + 1] = value >> 48 & 0xFF
    out[at + 2] = value >> 40 & 0xFF
    out[at + 3] = value >> 32 & 0xFF
    out[at + 4] = value >> 24 & 0xFF
    out[at + 5] = value >> 16 & 0xFF
    out[at + 6] = value >> 8 & 0xFF
    out[at + 7] = value & 0xFF


def _sum_u32(column: bytes, count: int) -> int:
    total = 0
    for place in range(count):
        total += _read_u32(column, 4 * place)
    return total


def _highest_u32(column: bytes, count: int) -> int:
    highest = 0
    for place in range(count):
        highest = max(highest, _read_u32(column, 4 * place))
    return highest


def _count_up(first: int, count: int, column: bytearray) -> None:
    for place in range(count):
        _write_u64(column, 8 * place, first + place)


def _first_not_above(column: bytes, count: int, least: int) -> int:
    for place in range(count):
        value = _read_u64(column, 8 * place)
        if value < least:
            return place
        if value == _U64:
            return place + 1
        least = value + 1
    return count


def _run_end(column: bytes, place: int, count: int) -> int:
    """Return the end of the run of consecutive numbers that starts at `place`."""
    value = _read_u64(column, 8 * place)
    place += 1
    while place < count and value != _U64 and _read_u64(column, 8 * place) == value + 1:
        value += 1
        place += 1
    return place


def _same_origin_end(origin_indexes: bytes, paths: bytes, place: int, count: int) -> int:
    """Return the first index after `place` whose record has another origin or path."""
    index = _read_u32(origin_indexes, 4 * place)
    path = _read_u64(paths, 8 * place)
    place += 1
    while place < count:
        if _read_u32(origin_indexes, 4 * place) != index or _read_u64(paths, 8 * place) != path:
            return place
        place += 1
    return place


def _add_offsets(first: bytes, offsets: bytes, place: int, end: int, found: bytearray) -> None:
    """Write the 128-bit number `first` plus each offset, in big-endian order."""
    high = 0
    low = 0
    for byte in range(8):
        high = high << 8 | first[byte]
        low = low << 8 | first[8 + byte]
    while place < end:
        offset = _read_u64(offsets, 8 * place)
        total = (low + offset) & _U64
        carried = (high + 1) & _U64 if total < offset else high
        _write_u64_big(found, 16 * place, carried)
        _write_u64_big(found, 16 * place + 8, total)
        place += 1
