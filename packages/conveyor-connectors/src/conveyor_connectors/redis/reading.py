"""Reads a stream for the `redis` source, without a consumer group."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import aclosing
from datetime import datetime
from itertools import chain
from typing import NamedTuple

from conveyor_connectors.policy import Policy
from conveyor_connectors.redis.client import Client
from conveyor_connectors.redis.cursor import (
    MILLISECONDS_LIMIT,
    SEQUENCE_BITS,
    SEQUENCE_LIMIT,
    Cursor,
    Extent,
    exact_offsets,
    id_of,
    offset_of,
)
from conveyor_connectors.redis.entries import EntryFormat
from conveyor_connectors.redis.settings import SourceSettings
from conveyor_connectors.shared.queues.streams import (
    EPOCH,
    MILLISECOND,
    SEEK,
    landmark,
    report_loss,
    starting_point,
)
from conveyor_sdk import Advance, Backlog, Busy, Context, Reject
from conveyor_sdk.positions.log_offsets import Log

COUNT_MAX, BYTES_MAX = 1000, 4 << 20
"""Redis limits a response only by count, so the count follows the size of recent entries."""
BLOCK_MS = 2000
_log = logging.getLogger(__name__)


class Page(NamedTuple):
    """Entries, and the state of their stream at the same instant.

    Attributes:
        last_id: The last ID ever added. Empty if the stream does not exist.
        deleted: The highest offset that XDEL has removed.
    """

    entries: list[tuple[bytes, list[bytes]]]
    extent: Extent
    last_id: bytes = b""
    deleted: int = 0

    def next_count(self) -> int:
        """Return how many entries of this size to request."""
        size = sum(map(len, chain.from_iterable(one[1] for one in self.entries)))
        return min(COUNT_MAX, 1 + BYTES_MAX * len(self.entries) // (size + 1))


async def read_page(client: Client, stream: str, offset: int, count: int) -> Page:
    """Return up to `count` entries from an offset on.

    Raises:
        Busy: Redis is unavailable or too old, or the key is not a stream.
    """
    listed, entries = await client.transaction(
        ["XINFO", "STREAM", stream], ["XRANGE", stream, id_of(offset), "+", "COUNT", count]
    )
    if isinstance(listed, Exception):
        if "no such key" in str(listed):
            return Page([], Extent())
        raise client.busy(listed)
    info = dict(zip(listed[::2], listed[1::2], strict=True))
    if (added := info.get(b"entries-added")) is None:
        raise Busy("the source needs Redis 7 or later to detect trimming; upgrade it", after=30)
    last_id = info[b"last-generated-id"]
    end = offset_of(last_id) + 1
    first = offset_of(info[b"first-entry"][0]) if info[b"length"] else end
    extent = Extent(first, end, added, added - info[b"length"])
    return Page(entries, extent, last_id, offset_of(info[b"max-deleted-entry-id"]))


class StreamReader:
    """The reader of one source stage."""

    def __init__(self, config: SourceSettings, policy: Policy) -> None:
        self._config, self._policy, self._stream = config, policy, config.stream
        self._format = EntryFormat(config.stream, config.field, config.format)
        self._has_warned = False

    async def read(self, resume: int | None, ctx: Context) -> AsyncIterator[object]:
        """The source's generator."""
        point = starting_point(self._config.start, resume, ctx)
        async with aclosing(Client(self._config, self._policy)) as client:
            cursor, page = await self._open(client, point, landmark(resume))
            end = page.extent.end
            if point == "latest":  # Also for a missing stream, whose first entries are all new.
                yield Advance(Log(cursor.identity()).offset(cursor.offset))
            while True:
                self._verify(cursor, page)
                items = self._items(page)
                offset = items[-1][1] + 1 if items else max(cursor.offset, page.extent.end)
                cursor.advance(page.extent, len(items), offset)
                log = Log(cursor.identity())
                for item in items[:-1]:
                    yield item
                yield (
                    (items[-1][0], log.offset(offset - 1)) if items else Advance(log.offset(offset))
                )
                if cursor.passed is not None:
                    yield Backlog(page.extent.added - cursor.passed)
                if offset >= end and not self._config.watch:
                    return
                if offset >= page.extent.end:
                    wait = ("BLOCK", BLOCK_MS, "STREAMS", self._stream, page.last_id)
                    await client.call(["XREAD", "COUNT", 1, *wait])
                page = await read_page(client, self._stream, offset, page.next_count())

    async def _open(
        self, client: Client, point: int | str | datetime, mark: tuple[int, int] | None
    ) -> tuple[Cursor, Page]:
        if isinstance(point, int):
            cursor = Cursor(point, mark[1] if mark and mark[0] <= point else None)
            return cursor, await read_page(client, self._stream, point, 1)
        offset = 0
        if isinstance(point, datetime):
            offset = max((point - EPOCH) // MILLISECOND, 0) << SEQUENCE_BITS
        page = await read_page(client, self._stream, offset, 1)
        if point == "latest":
            return Cursor(page.extent.end, page.extent.added), page._replace(entries=[])
        # A capped stream keeps losing its oldest entries, so get ahead with a full page.
        page = await read_page(client, self._stream, offset, page.next_count())
        return Cursor(min(max(offset, page.extent.first), page.extent.end)), page

    def _verify(self, cursor: Cursor, page: Page) -> None:
        name, position = f"the Redis stream {self._stream}", id_of(cursor.offset)
        if page.last_id and cursor.offset > page.extent.end:
            raise Reject(
                f"{name} was recreated or rolled back: the position {position} is beyond its last "
                f"entry, {page.last_id.decode()}. {SEEK}."
            )
        if loss := cursor.loss(page.extent):
            report_loss(f"{name} {loss}, from the ID {position} on", self._config.trimmed)
        if not page.last_id:
            raise Busy(f"{name} does not exist; add an entry, or correct stream", after=1)
        if page.deleted >= cursor.offset and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "XDEL removed unread entries of %s, such as %s.", name, id_of(page.deleted)
            )

    def _items(self, page: Page) -> list[tuple[object, int]]:
        """Return records with their offsets, up to the first ID that has no offset."""
        payloads = None if self._config.metadata else self._format.payloads(page.entries)
        if payloads and (offsets := exact_offsets([one[0] for one in page.entries])):
            return list(zip(payloads, offsets, strict=True))
        items: list[tuple[object, int]] = []
        known, milliseconds, time, record = b"", 0, None, self._format.record
        for entry_id, fields in page.entries:
            head, _, tail = entry_id.partition(b"-")
            if head != known:
                known, milliseconds = head, min(int(head), MILLISECONDS_LIMIT)
                time = EPOCH + milliseconds * MILLISECOND if self._config.metadata else None
            if (sequence := int(tail)) >= SEQUENCE_LIMIT or milliseconds == MILLISECONDS_LIMIT:
                if items:
                    break
                raise Reject(
                    f"the ID {entry_id.decode()} in the Redis stream {self._stream} is not "
                    f"supported: its parts must be below {MILLISECONDS_LIMIT} and {SEQUENCE_LIMIT}."
                    " Let Redis generate the IDs, and use `conveyor seek` to continue."
                )
            offset = milliseconds << SEQUENCE_BITS | sequence
            items.append((record(entry_id, fields, time), offset))
        return items
