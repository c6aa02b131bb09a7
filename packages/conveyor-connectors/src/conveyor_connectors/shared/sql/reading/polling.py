"""Polls a table, and keeps the position: the cursor and key of the last row."""

from __future__ import annotations

import asyncio
import zlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import blake2b
from typing import Any, NamedTuple, TypeVar

from conveyor_connectors.shared.sql.dialect import Backend, Session
from conveyor_connectors.shared.sql.reading.plan import Place, Plan
from conveyor_connectors.shared.sql.reading.records import Records
from conveyor_connectors.shared.sql.settings import SourceSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import CodecError, Reject, Source, source
from conveyor_sdk.positions.position import OpaquePositions

T = TypeVar("T")

FORMAT = 1
REMEMBERED_MAX = 100_000
"""The number of rows that `lookback` recognizes as already emitted."""
_SEEK = "use `conveyor seek` to read the table from the start"


class Page(NamedTuple):
    """The result of one query: records with their positions, and where the next page begins."""

    items: list[tuple[object, object]]
    last: Place | None
    is_full: bool


def build_source(
    config: SourceSettings, stage: Stage, backend: Callable[[Stage], Backend]
) -> Source:
    """Return the service of a SQL source."""

    @source(name=stage.service, bounded=config.interval_ms is None)
    async def read(resume: Any) -> AsyncIterator[object]:
        poller = Poller(config, backend(stage), resume)
        try:
            while True:
                async for item in poller.poll():
                    yield item
                if config.interval_ms is None:
                    return
                await asyncio.sleep(config.interval_ms / 1000)
        finally:
            poller.close()

    return read


class Poller:
    """Reads for one open partition. Each query is a short transaction in the poller's thread."""

    def __init__(self, config: SourceSettings, backend: Backend, resume: Any) -> None:
        is_known = isinstance(resume, list | tuple) and len(resume) > 1 and resume[0] == FORMAT
        if resume is not None and not is_known:
            raise Reject(f"the position {resume!r:.100} is not one of this source; {_SEEK}")
        self._config, self._backend = config, backend
        self._thread = ThreadPoolExecutor(1, "conveyor-sql")
        self._position: list[Any] | None = resume and list(resume)
        self._order: int | None = resume and resume[1]
        """A checksum of the names of the columns that the position has values of."""
        self._latest: Place | None = (resume and resume[2:]) or None
        self._emitted: OrderedDict[bytes, None] = OrderedDict()

    async def poll(self) -> AsyncIterator[tuple[object, object]]:
        """Yield the late rows of the lookback window, and then the new rows.

        The poll ends at the cursor value that was the greatest when it began. Otherwise a slow poll
        could move the window past a transaction that was open meanwhile.
        """
        ceiling = await self._run(lambda _, plan: plan.ceiling())
        page = Page([], None, bool(self._config.lookback_ms and self._latest))
        while page.is_full:
            page = await self._run(self._late_page, page.last)
            for item in page.items:
                yield item
        page = Page([], None, ceiling is not None)
        while page.is_full:
            page = await self._run(self._new_page, ceiling)
            for item in page.items:
                yield item

    def close(self) -> None:
        """Close the connection when a running query has ended, without waiting for that."""
        self._thread.submit(self._backend.close)
        self._thread.shutdown(wait=False)

    async def _run(self, work: Callable[..., T], *arguments: object) -> T:
        def run() -> T:
            with self._backend.reading() as session:
                plan = Plan(self._config, session, session.describe(self._config.table))
                order = zlib.crc32("\0".join(one.name.lower() for one in plan.order).encode())
                if self._order not in (None, order):
                    raise Reject(f"the key of table {self._config.table} has changed; {_SEEK}")
                self._order = order
                return work(session, plan, *arguments)

        return await asyncio.get_running_loop().run_in_executor(self._thread, run)

    def _late_page(self, session: Session, plan: Plan, after: Place | None) -> Page:
        assert self._latest is not None
        return self._page(session, plan, plan.window(after, self._latest), advances=False)

    def _new_page(self, session: Session, plan: Plan, ceiling: object) -> Page:
        page = self._page(session, plan, plan.page(self._latest, ceiling), advances=True)
        self._latest = page.last or self._latest
        return page

    def _page(
        self, session: Session, plan: Plan, rows: Sequence[Sequence[Any]], *, advances: bool
    ) -> Page:
        records = Records(self._config.table, plan, is_loosely_typed=session.is_loosely_typed)
        places = [plan.selected.index(one) for one in plan.order]
        items: list[tuple[object, object]] = []
        place = None
        for row in rows:
            place = [row[at] for at in places]
            if None in place:
                raise plan.null_key()
            if advances:
                self._advance(place)
            if not (self._config.lookback_ms and self._was_emitted(row)) or advances:
                items.append((records.of(row), self._position))
        return Page(items, place, len(rows) == self._config.batch_size)

    def _advance(self, place: Place) -> None:
        """Move the position to a row. If its key is too long, a restart repeats it instead."""
        position = [FORMAT, self._order, *place]
        self._position = self._position or position[:2]
        with suppress(CodecError):
            if not all(type(one) is int for one in place):
                OpaquePositions().encode(position)
            self._position = position

    def _was_emitted(self, row: Sequence[Any]) -> bool:
        digest = blake2b(ascii(row).encode(), digest_size=16).digest()
        is_known = digest in self._emitted
        self._emitted[digest] = None
        self._emitted.move_to_end(digest)
        if len(self._emitted) > REMEMBERED_MAX:
            self._emitted.popitem(last=False)
        return is_known
