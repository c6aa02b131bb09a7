"""The source database of one open partition."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from conveyor_connectors.postgres.cdc.catalog import CapturedTable, read_tables
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.position import SEEK
from conveyor_connectors.postgres.cdc.records import TEXT_SETTINGS, Shape
from conveyor_connectors.postgres.cdc.replication import Replication, replication
from conveyor_connectors.postgres.cdc.settings import SourceSettings
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy

T = TypeVar("T")

LOCK_POLL_S = 0.1
_SETTINGS = "; ".join(
    f"SET LOCAL {one}"
    for one in (*TEXT_SETTINGS, "jit = off", "row_security = off", "lock_timeout = '30s'")
)
_WRITERS = """
SELECT virtualtransaction FROM pg_locks JOIN pg_database d ON d.oid = database
WHERE datname = current_database() AND mode = 'RowExclusiveLock' AND relation::int8 = ANY (%s)
"""
_EVICT = """
SELECT pg_terminate_backend(pid, 5000) FROM pg_replication_slots JOIN pg_stat_activity
ON pid = active_pid WHERE slot_name = %s AND usename = current_user
AND starts_with(application_name, %s) AND substring(application_name, '[0-9]+$')::numeric <= %s
"""


class SourceDatabase:
    """Runs each query as a short transaction in a thread, and opens replication connections.

    Attributes:
        config: The stage's configuration.
        slot: The name of the replication slot.
        publication: The name of the publication.
    """

    def __init__(self, config: SourceSettings, stage: Stage, term: int) -> None:
        self.config = config
        self.slot, self.publication = config.slot_name(stage), config.publication_name(stage)
        self._backend = config.backend(stage)
        self._owner, self._term = f"conveyor {stage.storage[-32:]} ", term
        self._thread = ThreadPoolExecutor(1, "conveyor-cdc")

    def run(self, work: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        """Start a function that takes a `Session` before these arguments."""

        def run() -> T:
            with self._backend.reading() as session:
                session.query(_SETTINGS)
                return work(session, *arguments)

        return asyncio.wrap_future(self._thread.submit(run))

    async def query(self, statement: str, *values: object) -> Sequence[Sequence[Any]]:
        """Return the rows of a statement."""
        return await self.run(lambda session: session.query(statement, values))

    async def setup(self) -> Setup:
        """Read the catalog, and raise `Busy` unless the stage can run."""
        tables, failover = self.config.tables, self.config.failover
        found = await self.run(lambda one: Setup(one, tables, self.publication, failover=failover))
        found.require()
        return found

    @asynccontextmanager
    async def replication(self) -> AsyncIterator[Replication]:
        """Open a replication connection."""
        conninfo = await asyncio.wrap_future(self._thread.submit(self._backend.conninfo))
        async with replication(conninfo, self._backend.label, f"{self._owner}{self._term}") as one:
            yield one

    async def evict_predecessor(self) -> None:
        """Disconnect an earlier instance of this stage that still holds the slot."""
        await self.query(_EVICT, self.slot, self._owner, self._term)

    async def wait_for_writers(self, table: CapturedTable) -> None:
        """Wait for the open transactions that have written to a table."""
        await self._wait_for_locks(_WRITERS, [part.oid for part in table.parts])

    async def wait_until_visible(self, xid: int) -> None:
        """Wait until queries see a transaction, which the stream can deliver earlier."""
        await self._wait_for_locks(
            "SELECT 1 FROM pg_locks WHERE transactionid::text = %s", str(xid)
        )

    async def _wait_for_locks(self, query: str, value: object) -> None:
        holders = set(await self.query(query, value))
        while holders:
            await asyncio.sleep(LOCK_POLL_S)
            holders &= set(await self.query(query, value))

    def close(self) -> None:
        """Close the connection when a running query has finished, without waiting for that."""
        self._thread.submit(self._backend.close)
        self._thread.shutdown(wait=False)


def refreshed(session: Session, table: CapturedTable) -> CapturedTable:
    """Return a table as it is now."""
    found = read_tables(session, [table.sql])
    if not found or (found[0].oid, found[0].key) != (table.oid, table.key):
        raise Busy(f"table {table.sql} or its key was dropped or replaced; restore it, or {SEEK}")
    return found[0]


def current_shape(session: Session, setup: Setup, table: CapturedTable) -> Shape:
    """Return the shape of a table with all its published columns."""
    columns = list(filter(setup.is_published, table.columns))
    return Shape(session, setup.server.database, table, columns)
