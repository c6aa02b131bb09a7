"""The position of the source: its place in the WAL, and which tables it has copied."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import NamedTuple, Self

from conveyor_sdk import Reject
from conveyor_sdk.positions.position import POSITION_BYTES_MAX

FORMAT = 1
SEEK = "run `conveyor seek PIPELINE --stage STAGE --to start` to take a new snapshot"

_HEAD = struct.Struct("!BQQIIBB")
_TABLE = struct.Struct("!IHH")
_ALTERED = 0x8000
"""A flag in the width, which is at most 1600."""
PLACE = struct.Struct("!QQ")
"""`lsn` and `count`, which follow `Position.head`."""


class Known(NamedTuple):
    """A table's OID, with the highest number and a checksum of the columns that sinks know."""

    oid: int
    width: int
    checksum: int


@dataclass(slots=True)
class Position:
    """Where the source resumes.

    Row LSNs are neither unique nor ordered, so changes are counted within their transaction.

    Attributes:
        epoch: When the source started from scratch, in Unix milliseconds.
        system: The server's system identifier, which its standbys share.
        timeline: The server's timeline.
        lsn: Every transaction whose commit record begins before this LSN has been emitted, so the
            slot may be confirmed up to it.
        count: The number of the last emitted change of the transaction that commits at `lsn`.
        copied: The tables that need no snapshot.
        pending: The tables that need one, in order.
        after: The key of the last copied row of the first pending table.
        published: The highest OID of the publication's entries for these tables. An entry with a
            higher one was recreated, so the stream has a gap.
        altered: The tables whose copies may have a column under a name that is no longer in use.
    """

    epoch: int
    system: int
    timeline: int
    lsn: int
    count: int = 0
    copied: list[Known] = field(default_factory=list)
    pending: list[Known] = field(default_factory=list)
    after: list[str] | None = None
    published: int = 0
    altered: set[int] = field(default_factory=set)

    def head(self) -> bytes:
        """Encode the part that rarely changes."""
        counts = len(self.copied), len(self.pending)
        tables = b"".join(
            _TABLE.pack(oid, width | _ALTERED * (oid in self.altered), checksum)
            for oid, width, checksum in self.copied + self.pending
        )
        server = self.system, self.timeline, self.published
        return _HEAD.pack(FORMAT, self.epoch, *server, *counts) + tables

    def without_key(self) -> bytes:
        """Encode everything except `after`."""
        return self.head() + PLACE.pack(self.lsn, self.count)

    def encode(self) -> bytes:
        """Encode the position."""
        start = self.without_key()
        return (self.after and with_key(start, self.after)) or start

    @classmethod
    def decode(cls, data: object) -> Self:
        """Decode a position, or raise `Reject`."""
        unknown = Reject(f"the position {data!r:.100} is not one of this source; {SEEK}")
        if not isinstance(data, bytes) or data[:1] != bytes([FORMAT]):
            raise unknown
        try:
            _, epoch, system, timeline, published, copied, pending = _HEAD.unpack_from(data)
            end = _HEAD.size + _TABLE.size * (copied + pending)
            entries = list(_TABLE.iter_unpack(data[_HEAD.size : end]))
            lsn, count = PLACE.unpack_from(data, end)
            after = data[end + PLACE.size :].decode().split("\0")[1:] or None
        except (struct.error, ValueError):
            raise unknown from None
        tables = [Known(oid, width & ~_ALTERED, checksum) for oid, width, checksum in entries]
        altered = {oid for oid, width, _ in entries if width & _ALTERED}
        done, rest = tables[:copied], tables[copied:]
        return cls(epoch, system, timeline, lsn, count, done, rest, after, published, altered)


def with_key(start: bytes, key: list[str]) -> bytes | None:
    """Append a key to `Position.without_key`. Return None if the result is too long to store."""
    data = b"%b\0%b" % (start, "\0".join(key).encode())
    return data if len(data) < POSITION_BYTES_MAX else None


def parse_lsn(text: str) -> int:
    """Parse an LSN such as `16/B374D848`."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def format_lsn(lsn: int) -> str:
    """Write an LSN as PostgreSQL does."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"
