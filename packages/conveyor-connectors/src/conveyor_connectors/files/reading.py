"""The generator of the `files` source: repeat what the journal has, then list and read new files.

One thread lists and parses, a batch ahead of the event loop. The loop stores a batch's entries in
the journal before it yields the batch's rows.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing, suppress
from itertools import islice
from typing import TypeVar

from conveyor_connectors.files.file_reader import Batches, FileReader
from conveyor_connectors.files.history import PAGE_FILES, History
from conveyor_connectors.files.locations import Listed, Location
from conveyor_connectors.files.unread_files import UnreadFiles
from conveyor_sdk import Busy
from conveyor_sdk.source_events import Backlog

T = TypeVar("T")
Items = AsyncGenerator[object, None]

_log = logging.getLogger("conveyor_connectors.files")


class Reading:
    """One open partition.

    Args:
        path: The configured path, for messages.
        location: Where the files are.
        reader: Reads them.
        history: The claimed journal.
        unread: Limits the watermark, if the source is bounded and has event times.
    """

    def __init__(
        self,
        path: str,
        location: Location,
        reader: FileReader,
        history: History,
        unread: UnreadFiles | None,
    ) -> None:
        self._path, self._location, self._reader, self._history = path, location, reader, history
        self._unread = unread
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="files")
        self._unread_bytes = self._read_bytes = 0.0
        self._read_rows = 0

    async def items(self, resume: int, interval_s: float | None) -> Items:
        """Yield what the source yields. With an interval, continue to list forever."""
        try:
            is_listed = False
            if self._unread is not None:  # New files limit the watermark of repeated rows too.
                with suppress(Busy):  # The error recurs after those rows.
                    await self._list(resume, interval_s)
                    is_listed = True
            while entries := await self._history.unfinished(resume):
                async with aclosing(self._sent(self._reader.repeat(entries, resume))) as items:
                    async for item in items:
                        yield item
                resume = entries[-1].end
            while True:
                if not is_listed:
                    await self._list(resume, interval_s)
                after = ""
                while candidates := await self._history.candidates(after):
                    async with aclosing(self._sent(self._reader.read(candidates))) as items:
                        async for item in items:
                            yield item
                    after = candidates[-1].file.name
                yield Backlog(self._backlog())
                if interval_s is None:
                    return
                await asyncio.sleep(interval_s)
        finally:
            self._thread.shutdown(wait=False)

    async def _list(self, resume: int, interval_s: float | None) -> None:
        """Store a new listing, and inspect the unread files."""
        started, count = time.monotonic(), 0
        async with aclosing(self._in_thread(_pages(self._location.files()))) as pages:
            async for page in pages:
                await self._history.add_listed(page, started)
                count += len(page)
        self._unread_bytes = await self._history.finish_listing(started)
        if not count and interval_s is None:
            _log.warning("no file matches %s", self._path)
        if self._unread is not None:
            files = await self._history.unfinished(resume) + await self._history.candidates("")
            await asyncio.wrap_future(self._thread.submit(self._unread.inspect, files))

    async def _sent(self, batches: Batches) -> Items:
        async with aclosing(self._in_thread(batches)) as ahead:
            async for batch in ahead:
                if batch.entries or batch.seen:
                    await self._history.record(batch.entries, batch.seen)
                if self._unread is not None and (limit := self._unread.limit_for(batch)):
                    yield limit
                for item in batch.tables():
                    yield item
                if batch.stored_bytes:
                    self._unread_bytes -= batch.stored_bytes
                    self._read_bytes += batch.stored_bytes
                    self._read_rows += sum(len(piece.places) for piece in batch.pieces)
                    yield Backlog(self._backlog())

    def _backlog(self) -> int:
        """Estimate the unread rows from the size of the unread files."""
        return max(0, round(self._unread_bytes * self._read_rows / max(1, self._read_bytes)))

    async def _in_thread(self, items: Generator[T, None, None]) -> AsyncGenerator[T, None]:
        """Run a blocking generator in the thread, one item ahead."""
        ahead = self._thread.submit(next, items, None)
        try:
            while (item := await asyncio.wrap_future(ahead)) is not None:
                ahead = self._thread.submit(next, items, None)
                yield item
        finally:
            self._thread.submit(items.close)


def _pages(files: Generator[Listed, None, None]) -> Generator[list[Listed], None, None]:
    with closing(files):
        while page := list(islice(files, PAGE_FILES)):
            yield page
