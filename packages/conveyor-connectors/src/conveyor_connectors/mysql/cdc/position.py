"""The position of a `mysql-cdc` source."""

from __future__ import annotations

import hashlib
import time
import zlib
from collections.abc import Callable
from typing import Any

import msgspec

from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.shared.change_records import version
from conveyor_sdk import Reject

FORMAT = 1
GTID_CHARS_MAX = 300
KEY_BYTES_MAX = 400
RETIRED_BITS = 160
SEEK = "Empty the destination, and run `conveyor seek PIPELINE --to start` for a new snapshot"

Keep = Callable[[str, str | None], str | None]
"""Stores a value in the journal unless the name has one, and returns the stored value."""


class Stored(msgspec.Struct, array_like=True):
    """The fields of a position.

    Attributes:
        format: `FORMAT`.
        epoch: See `change_records.version`.
        number: The count of the transactions that were read completely.
        base: The journal entry with the older part of a long GTID set.
        gtids: The transactions that were read completely, in addition to `base`.
        current: The GTID of the transaction that was read in part.
        count: The number of its changes that were emitted.
        uncopied: A hexadecimal bit mask of the tables to copy before the next transaction.
        after: A checksum of the first such table's key columns, and the last key that was copied.
        retired: A hexadecimal Bloom filter of the names of dropped and renamed columns.
    """

    format: int
    epoch: int
    number: int
    base: str
    gtids: str
    current: str = ""
    count: int = 0
    uncopied: str = "0"
    after: list[Any] = []
    retired: str = "0"


class Position:
    """The moving position of one reader.

    A new source keeps its start in the journal. If a crash before the first commit moved the start,
    a row that was delivered and then deleted would stay in the destination.
    """

    def __init__(self, resume: object, server: Server, keep: Keep, tables_to_copy: int) -> None:
        self._keep = keep
        if resume is None:
            start = keep("start", f"{time.time_ns() // 1_000_000} {server.visible()}")
            epoch, gtids = str(start).split(" ")
            resume = [FORMAT, int(epoch), 0, "", gtids, "", 0, f"{(1 << tables_to_copy) - 1:x}"]
        try:
            self.stored = stored = msgspec.convert(resume, Stored)
            base = stored.base and keep(stored.base, None)
            self.gtids = server.gtids(f"{base or ''},{stored.gtids}")
        except ValueError:
            raise Reject(
                f"the position {resume!r:.100} is not one of this source. {SEEK}"
            ) from None
        if stored.format != FORMAT:
            raise Reject("a later release wrote the position; upgrade the connector host")
        if base is None:
            raise Reject(f"the journal in the host's CONVEYOR_STATE was lost. {SEEK}")
        if not server.has_logged(server.gtids(f"{self.gtids},{stored.current}")):
            raise Reject(
                f"{server.backend.label} lacks transactions that were already read: it "
                f"was reset or restored, or is a replica that lags. {SEEK}"
            )
        self._parse, self._recent = server.gtids, server.gtids(stored.gtids)
        self._store_gtids()

    def value(self) -> tuple[Any, ...]:
        """Return the position to emit."""
        return msgspec.structs.astuple(self.stored)

    def version(self, count: int) -> str:
        """Return the version of a change in the next transaction. Copied rows have the count 0."""
        return version(self.stored.epoch, self.stored.number, count)

    def commit(self, gtid: str) -> None:
        """Move beyond a transaction."""
        self.gtids.add(gtid)
        self._recent.add(gtid)
        self._store_gtids()
        self.stored.number += 1
        self.stored.current, self.stored.count = "", 0

    def next_copy(self) -> int | None:
        """Return the index of the table to copy."""
        mask = int(self.stored.uncopied, 16)
        return (mask & -mask).bit_length() - 1 if mask else None

    def set_copy(self, index: int, *, is_needed: bool) -> None:
        """Schedule or complete the copy of a table."""
        mask = int(self.stored.uncopied, 16) & ~(1 << index) | is_needed << index
        self.stored.uncopied, self.stored.after = f"{mask:x}", []

    def copied(self, after: list[Any]) -> None:
        """Move to a copied row. If its key is too long, a restart repeats it instead."""
        if len(ascii(after)) <= KEY_BYTES_MAX:
            self.stored.after = after

    def retire(self, index: int, column: str) -> None:
        """Record that a table has lost a column, whose values remain downstream."""
        self.stored.retired = f"{int(self.stored.retired, 16) | _bits(index, column):x}"

    def may_be_retired(self, index: int, column: str) -> bool:
        """Return whether a table may have had such a column. Only false is certain."""
        return not _bits(index, column) & ~int(self.stored.retired, 16)

    def _store_gtids(self) -> None:
        """Each former primary leaves a part in the set, which never changes again."""
        self.stored.gtids = str(self._recent)
        if len(self.stored.gtids) > GTID_CHARS_MAX:
            text = str(self.gtids)
            name = hashlib.sha256(text.encode()).hexdigest()[:24]
            self._keep(name, text)
            self.stored.base, self.stored.gtids, self._recent = name, "", self._parse("")


def _bits(index: int, column: str) -> int:
    high, low = divmod(zlib.crc32(ascii((index, column)).encode()), RETIRED_BITS)
    return 1 << high % RETIRED_BITS | 1 << low
