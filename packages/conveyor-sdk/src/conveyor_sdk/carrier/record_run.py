"""Collects a service's output records as a run of `records` fields.

Nothing is copied until the message is joined. Each record has two parts: its protobuf prefix, and
its payload as the user supplied it. `bytes` values are added in bulk, and the caller encodes all
other values.

Cython compiles this file as `_record_run`, with the C types in `_record_run.pxd`. Interpreted, it
takes three times as long. `native.py` selects the version.
"""

from __future__ import annotations

from time import monotonic
from typing import Any

NOT_TAKEN, TAKEN, LOOK = 0, 1, 2
"""The results of `SourceRun.take`: not added; added; added, and the caller has more to do."""

_OFFSET_MAX = 2**63 - 2
_KEPT = 4096
_heads: list[bytes] = [b""] * _KEPT
"""The cached prefix for each payload length that has occurred."""
_tagged: list[bytes] = [b""] * (2 * _KEPT)
"""The cached tag and length of a `records` field, followed by those of a `payload` field."""


class RecordRun:
    """A growing run of records.

    Args:
        payload_bytes_max: Longer payloads are left to the caller, which reports them.

    Attributes:
        parts: Two parts for each record, which form the run when joined.
        count: The number of records.
        size: Their total size, without the tag and length of each `records` field.
    """

    def __init__(self, payload_bytes_max: int) -> None:
        self.parts: list[Any] = []
        self.count = 0
        self.size = 0
        self.payload_bytes_max = payload_bytes_max

    def add(self, payload: bytes, others: bytes) -> int:
        """Add a record and return its size.

        Args:
            payload: The record's payload.
            others: Its other fields, serialized.
        """
        if others:
            record = b"".join((_prefix(True, len(payload)), payload, others)) if payload else others
            self.parts.append(_prefix(False, len(record)))
            self.parts.append(record)
            size = len(record)
        else:
            self.parts.append(_head(len(payload)))
            self.parts.append(payload)
            size = _size(len(payload))
        self.count += 1
        self.size += size
        return size

    def add_all(self, payloads: list[object], others: list[bytes], place: int, room: int) -> int:
        """Add records until one has a non-bytes payload, has other fields or does not fit.

        Args:
            payloads: The payloads.
            others: Their other fields, serialized. Empty if no record has any.
            place: The index of the first record to add.
            room: The limit for `size`.

        Returns:
            The index of the first record that was not added.
        """
        end = len(payloads)
        if place < 0 or (others and len(others) != end):
            raise IndexError("payloads and other fields have different lengths")
        while place < end:
            payload = payloads[place]
            if type(payload) is not bytes or (others and others[place]):
                break
            length = len(payload)
            size = _size(length)
            if length > self.payload_bytes_max or self.size + size > room:
                break
            self.parts.append(_head(length))
            self.parts.append(payload)
            self.count += 1
            self.size += size
            place += 1
        return place

    def cut_back(self, count: int, size: int) -> None:
        """Truncate the run to its first `count` records, whose total size is `size`."""
        del self.parts[2 * count :]
        self.count = count
        self.size = size


class SourceRun(RecordRun):
    """The records that a source has yielded and that are not sent yet.

    A record that cannot be sent is represented by a placeholder (`add_unsent`).

    Args:
        payload_bytes_max: See `RecordRun`.

    Attributes:
        marks: Each record's offset, or the position to resume after it.
        last: The latest offset, or -1 before the first.
        unsent: The number of placeholders.
        count_full: The number of records that makes a full batch.
        size_full: The number of bytes that makes a full batch.
        look_at: The monotonic time from which `take` returns `LOOK`.
    """

    def __init__(self, payload_bytes_max: int) -> None:
        super().__init__(payload_bytes_max)
        self.marks: list[Any] = []
        self.last = -1
        self.unsent = 0
        self.count_full = 1
        self.size_full = 1
        self.look_at = 0.0

    @property
    def full(self) -> bool:
        """Whether the run holds a full batch."""
        return self.count >= self.count_full or self.size >= self.size_full

    def take(self, item: object) -> int:
        """Add an item that a source with stable offsets has yielded.

        Returns:
            `NOT_TAKEN` unless the item is bytes with a higher offset. `LOOK` if the run was empty
                or is now full, or `look_at` has passed. Otherwise `TAKEN`.
        """
        if type(item) is not tuple or len(item) != 2:
            return NOT_TAKEN
        payload, offset = item
        if type(payload) is not bytes or type(offset) is not int:
            return NOT_TAKEN
        length = len(payload)
        if length > self.payload_bytes_max or offset <= self.last or offset > _OFFSET_MAX:
            return NOT_TAKEN
        self.last = offset
        self.parts.append(_head(length))
        self.parts.append(payload)
        self.marks.append(offset)
        self.count += 1
        self.size += _size(length)
        if self.count == 1 or self.count >= self.count_full or self.size >= self.size_full:
            return LOOK
        return LOOK if monotonic() >= self.look_at else TAKEN

    def add_unsent(self, named: object) -> None:
        """Add a placeholder for a record that cannot be sent."""
        self.parts.append(b"")
        self.parts.append(named)
        self.count += 1
        self.unsent += 1

    def cut(self, count_max: int, size_max: int) -> tuple[list[Any], list[Any], int]:
        """Remove the first records, within both limits but always at least one.

        Returns:
            Their parts, their marks and their size.
        """
        count = self.count
        size = self.size
        if count > count_max or size > size_max:
            count = 0
            size = 0
            while count < self.count:
                more = self._size_at(count)
                if count and (count >= count_max or size + more > size_max):
                    break
                count += 1
                size += more
        parts = self.parts[: 2 * count]
        marks = self.marks[:count]
        del self.parts[: 2 * count]
        del self.marks[:count]
        self.count -= count
        self.size -= size
        return parts, marks, size

    def _size_at(self, place: int) -> int:
        """Return the size of one record."""
        head = self.parts[2 * place]
        if not head:
            return 0
        whole = len(head) + len(self.parts[2 * place + 1]) - 1  # the tag
        return whole - _varint_bytes(whole - _varint_bytes(whole))


def _prefix(of_payload: bool, length: int) -> bytes:
    """Return the tag and length of a `payload` field or a `records` field."""
    place = _KEPT + length if of_payload else length
    if length < _KEPT and _tagged[place]:
        return _tagged[place]
    prefix = (b"\x0a" if of_payload else b"\x12") + _varint(length)
    if length < _KEPT:
        _tagged[place] = prefix
    return prefix


def _head(length: int) -> bytes:
    """Return the prefix of a record that has only a payload of `length` bytes."""
    if length < _KEPT and _heads[length]:
        return _heads[length]
    head = b"\x12" + _varint(_size(length))
    if length:
        head += b"\x0a" + _varint(length)
    if length < _KEPT:
        _heads[length] = head
    return head


def _size(length: int) -> int:
    """Return the size of a record that has only a payload of `length` bytes."""
    return 1 + _varint_bytes(length) + length if length else 0


def _varint_bytes(value: int) -> int:
    """Return how many bytes a protobuf varint takes."""
    count = 1
    while value > 0x7F:
        value >>= 7
        count += 1
    return count


def _varint(value: int) -> bytes:
    """Return `value` as a protobuf varint."""
    written = bytearray()
    while value > 0x7F:
        written.append(value & 0x7F | 0x80)
        value >>= 7
    written.append(value)
    return bytes(written)
