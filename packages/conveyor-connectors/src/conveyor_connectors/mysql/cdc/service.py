"""The service of a `mysql-cdc` stage, which runs the capture in a thread."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import aclosing, closing, suppress
from typing import Any, TypeVar

from conveyor_connectors.mysql.cdc.capture import capture
from conveyor_connectors.mysql.cdc.lag import Progress, measure
from conveyor_connectors.mysql.cdc.settings import SourceSettings
from conveyor_connectors.shared.journal.journal import Journal
from conveyor_connectors.stage import Stage
from conveyor_sdk import Context, Source, source

T = TypeVar("T")

BATCHES_AHEAD = 8
JOURNAL_TIMEOUT_S = 120
_TABLE = "CREATE TABLE IF NOT EXISTS binlog_positions (name TEXT PRIMARY KEY, value TEXT)"


def build_source(config: SourceSettings, stage: Stage) -> Source:
    """Return the service."""
    backend, journal = config.backend(stage), Journal(stage, [_TABLE])

    async def store(name: str, value: str | None) -> str | None:
        async with journal.transaction(None) as db:
            if value is not None:
                await db.run(
                    "INSERT INTO binlog_positions VALUES (?, ?) ON CONFLICT DO NOTHING", name, value
                )
            rows = await db.run("SELECT value FROM binlog_positions WHERE name = ?", name)
            return rows[0][0] if rows else None

    @source(name=stage.service)
    async def changes(resume: Any, ctx: Context) -> AsyncIterator[object]:
        loop, progress = asyncio.get_running_loop(), Progress()
        if resume is None:
            async with journal.claim(ctx) as (db, claim):
                if claim.is_new_run:
                    await db.run("DELETE FROM binlog_positions")

        def keep(name: str, value: str | None) -> str | None:
            return asyncio.run_coroutine_threadsafe(store(name, value), loop).result(
                JOURNAL_TIMEOUT_S
            )

        async def report() -> None:
            async with aclosing(_in_thread(measure(backend, progress))) as lags:
                async for lag in lags:
                    lag.report()

        reporting = asyncio.create_task(report())
        batches = _in_thread(capture(config, backend, resume, keep, progress))
        try:
            async for batch in batches:
                for item in batch:
                    yield item
        finally:
            reporting.cancel()
            await batches.aclose()

    changes.needs_order = True
    changes.needs_partition_order = config.truncate == "apply"
    return changes


async def _in_thread(
    batches: Generator[T, None, None],
) -> AsyncGenerator[T, None]:
    """Read ahead in a daemon thread, so that a silent server cannot delay a shutdown."""
    loop, room, stopped = (
        asyncio.get_running_loop(),
        threading.Semaphore(BATCHES_AHEAD),
        threading.Event(),
    )
    ready: asyncio.Queue[T | Exception] = asyncio.Queue(BATCHES_AHEAD + 1)

    def read() -> None:
        try:
            with closing(batches):
                while room.acquire() and not stopped.is_set():
                    loop.call_soon_threadsafe(ready.put_nowait, next(batches))
        except Exception as error:
            with suppress(RuntimeError):  # The loop may be closed.
                loop.call_soon_threadsafe(ready.put_nowait, error)

    threading.Thread(target=read, name="conveyor-binlog", daemon=True).start()
    try:
        while not isinstance(batch := await ready.get(), Exception):
            yield batch
            room.release()
        raise batch
    finally:
        stopped.set()
        room.release()
