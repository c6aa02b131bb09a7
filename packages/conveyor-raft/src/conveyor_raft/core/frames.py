"""The frame: a run of entries with the same encoding on disk, on the wire and in memory.

In Python, the cost of consensus is per object, not per byte. The leader packs all payloads of one
`propose` call into one frame. Followers check its CRC and store it without parsing it, and only
applying extracts the entries.

The entries of a frame are consecutive and share their term, timestamp and kind. Decoding checks
every length against the available bytes, and never returns a frame with a bad CRC.

Layout for `n` entries (little-endian):

```text
u32 crc32 of the rest | u32 length of the whole frame | u16 version | u16 kind | u32 n
u64 first index | u64 term | u64 timestamp in ms | n × u32 payload length | payloads
```
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Self

from conveyor_raft.core.types import EntryKind, LogEntry, LogId, LogIndex, Term
from conveyor_raft.errors import Corrupt

_VERSION = 1
_HEADER = struct.Struct("<IIHHIQQQ")
_CRC_BYTES = 4
FRAME_OVERHEAD_BYTES = _HEADER.size
LENGTH_BYTES = 4
"""The bytes that a frame adds per payload, in addition to `FRAME_OVERHEAD_BYTES`."""


class Frame:
    """An immutable run of the entries from `first_index` to `last_index`.

    `data` is the whole encoding, `size` is its length in bytes, and `last_id` is the ID of the last
    entry.
    """

    __slots__ = (
        "count",
        "data",
        "first_index",
        "kind",
        "last_id",
        "last_index",
        "size",
        "term",
        "timestamp_ms",
    )

    def __init__(
        self,
        first_index: LogIndex,
        count: int,
        term: Term,
        *,
        timestamp_ms: int,
        kind: EntryKind,
        data: bytes,
    ) -> None:
        """Store the fields. Use `build` or `decode` to create a frame."""
        self.first_index = first_index
        self.count = count
        self.last_index = LogIndex(first_index + count - 1)
        self.last_id = LogId(self.last_index, term)
        self.size = len(data)
        self.term = term
        self.timestamp_ms = timestamp_ms
        self.kind = kind
        self.data = data

    @classmethod
    def build(
        cls,
        first_index: LogIndex,
        term: Term,
        timestamp_ms: int,
        kind: EntryKind,
        payloads: Sequence[bytes],
    ) -> Self:
        """Pack one or more payloads into a frame."""
        count = len(payloads)
        if not count:
            raise ValueError("a frame needs at least one entry")
        lengths = struct.pack(f"<{count}I", *map(len, payloads))
        body = b"".join(payloads)
        size = _HEADER.size + len(lengths) + len(body)
        header = _HEADER.pack(0, size, _VERSION, kind, count, first_index, term, timestamp_ms)
        crc = zlib.crc32(body, zlib.crc32(lengths, zlib.crc32(header[_CRC_BYTES:])))
        data = b"".join((crc.to_bytes(_CRC_BYTES, "little"), header[_CRC_BYTES:], lengths, body))
        return cls(first_index, count, term, timestamp_ms=timestamp_ms, kind=kind, data=data)

    @classmethod
    def decode(cls, buffer: bytes, offset: int = 0, end: int | None = None) -> Self:
        """Decode the frame that starts at `offset` and ends at or before `end`.

        Raises:
            Corrupt: The data is truncated or damaged, or has an unknown version.
        """
        available = (len(buffer) if end is None else end) - offset
        if available < _HEADER.size:
            raise Corrupt(f"a frame at byte {offset} has only {available} bytes left")
        crc, length, version, kind, count, first, term, timestamp_ms = _HEADER.unpack_from(
            buffer, offset
        )
        if not _HEADER.size + count * LENGTH_BYTES <= length <= available or not count:
            raise Corrupt(f"a frame at byte {offset} claims {count} entries in {length} bytes")
        data = buffer[offset : offset + length]
        if zlib.crc32(memoryview(data)[_CRC_BYTES:]) != crc:
            raise Corrupt(f"the checksum of the frame at byte {offset} (index {first}) differs")
        if version != _VERSION or kind not in _KINDS:
            raise Corrupt(
                f"the frame at index {first} has version {version} and kind {kind}, unknown to"
                " this release; run the release that wrote it"
            )
        frame = cls(
            LogIndex(first),
            count,
            Term(term),
            timestamp_ms=timestamp_ms,
            kind=_KINDS[kind],
            data=data,
        )
        if frame.body_start + sum(frame.lengths()) != length:
            raise Corrupt(f"the lengths in the frame at index {first} do not add up")
        return frame

    @property
    def body_start(self) -> int:
        """The offset in `data` of the first payload. The others follow it directly."""
        return _HEADER.size + self.count * LENGTH_BYTES

    def lengths(self) -> tuple[int, ...]:
        """Return the length of each payload."""
        return struct.unpack_from(f"<{self.count}I", self.data, _HEADER.size)

    def payloads(self) -> list[bytes]:
        """Return the payloads of all entries, in order."""
        data = self.data
        start = self.body_start
        payloads = []
        for length in self.lengths():
            payloads.append(data[start : start + length])
            start += length
        return payloads

    def entries(self) -> Iterator[LogEntry]:
        """Yield all entries, in order."""
        index, term, timestamp_ms, kind = self.first_index, self.term, self.timestamp_ms, self.kind
        for payload in self.payloads():
            yield LogEntry(index, term, timestamp_ms, kind, payload)
            index = LogIndex(index + 1)

    def slice(self, first: LogIndex, last: LogIndex) -> Self:
        """Return a frame of the entries from `first` to `last`, which must be in this one."""
        if first == self.first_index and last == self.last_index:
            return self
        if not self.first_index <= first <= last <= self.last_index:
            raise ValueError(f"{first}..{last} is not within {self!r}")
        payloads = self.payloads()[first - self.first_index : last - self.first_index + 1]
        return self.build(first, self.term, self.timestamp_ms, self.kind, payloads)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Frame) and self.data == other.data

    def __hash__(self) -> int:
        return hash(self.data)

    def __repr__(self) -> str:
        return (
            f"Frame({self.first_index}..{self.last_index} term {self.term} {self.kind.name}"
            f" {self.size} bytes)"
        )


_KINDS = {int(kind): kind for kind in EntryKind}  # Calling the enum is ten times slower.


def encode_frames(frames: Iterable[Frame]) -> bytes:
    """Concatenate frames, as they are stored in a row or a message."""
    return b"".join([frame.data for frame in frames])


def decode_frames(buffer: bytes, offset: int = 0, end: int | None = None) -> tuple[Frame, ...]:
    """Decode a buffer, or a part of one, that contains only frames.

    Raises:
        Corrupt: Some bytes do not belong to an intact frame.
    """
    frames = []
    if end is None:
        end = len(buffer)
    while offset < end:
        frame = Frame.decode(buffer, offset, end)
        frames.append(frame)
        offset += frame.size
    return tuple(frames)
