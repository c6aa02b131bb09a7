"""`Journal`, a source's own tables in the host's `CONVEYOR_STATE`, with one writer at a time.

A source writes an entry before it yields a position that refers to it. The journal's ID belongs in
the source's `origin`, so that stored positions are never applied to another journal.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from importlib.util import find_spec
from typing import NamedTuple

from conveyor_connectors.shared.journal.sqlite import SqliteStore
from conveyor_connectors.shared.journal.store import RETRY_S, Store
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Context
from conveyor_sdk.errors import DefinitionError

VERSION = 1
_TABLES = (
    "CREATE TABLE IF NOT EXISTS journal (version BIGINT, run TEXT, term BIGINT, owner BIGINT)",
    "INSERT INTO journal SELECT 1, '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM journal)",
)


class Claim(NamedTuple):
    """The right to write a journal, until the partition is opened again.

    Attributes:
        owner: The argument for `Journal.transaction`.
        is_new_run: Whether the source was sought or its pipeline recreated since the last claim.
    """

    owner: int
    is_new_run: bool


class Journal:
    """The journal of a source with one partition.

    Args:
        stage: The source's stage. The journal is closed with its resources.
        tables: Idempotent statements that create the source's own tables. They run on each new
            connection, so they may create temporary tables.

    Attributes:
        id: Identifies the journal.
        name: Says where it is, for messages.
        directory: The host's state directory, unless the state is in PostgreSQL.

    Raises:
        DefinitionError: The host's `CONVEYOR_STATE` cannot be used.
    """

    def __init__(self, stage: Stage, tables: Sequence[str]) -> None:
        self._store = store = _store(stage, (*_TABLES, *tables))
        self.id, self.name, self.directory = store.id, store.name, store.directory
        self._lock = asyncio.Lock()
        stage.resources.push_async_callback(self._close)

    @asynccontextmanager
    async def claim(self, ctx: Context) -> AsyncIterator[tuple[Store, Claim]]:
        """Fence earlier readers, in a transaction in which the caller can adjust its tables.

        Raises:
            Busy: A later assignment has claimed the journal.
        """
        run = f"{ctx.incarnation}/{ctx.seeks}"
        async with self.transaction(None) as db:
            ((last_run, term, owner),) = await db.run("SELECT run, term, owner FROM journal")
            if last_run.startswith(f"{ctx.incarnation}/") and ctx.assignment_term < term:
                raise self._fenced()
            claim = Claim(owner + 1, run != last_run)
            update = "UPDATE journal SET run = ?, term = ?, owner = ?"
            await db.run(update, run, ctx.assignment_term, claim.owner)
            yield db, claim

    @asynccontextmanager
    async def transaction(self, owner: int | None) -> AsyncIterator[Store]:
        """Run a transaction that is durable when the block ends. `None` skips the fence.

        Raises:
            Busy: The journal has another owner, or is unavailable.
        """
        async with self._lock, self._store.transaction():
            ((version, current),) = await self._store.run("SELECT version, owner FROM journal")
            if version > VERSION:
                reason = f"a later release wrote the journal {self.name}; upgrade the host"
                raise Busy(reason, after=RETRY_S)
            if owner not in (None, current):
                raise self._fenced()
            yield self._store

    def _fenced(self) -> Busy:
        reason = f"a later assignment of the stage has taken over the journal {self.name}"
        return Busy(reason, after=RETRY_S)

    async def _close(self) -> None:
        async with self._lock:
            await self._store.close()


def _store(stage: Stage, tables: Sequence[str]) -> Store:
    scheme, is_url, rest = stage.state.partition("://")
    if not is_url:
        return SqliteStore(stage.state, stage.storage, tables)
    if scheme.lower() not in ("postgresql", "postgres"):
        raise DefinitionError("CONVEYOR_STATE must be a directory or a postgresql:// URL")
    if find_spec("psycopg") is None:
        raise DefinitionError(
            "a journal in PostgreSQL needs the `postgres` extra of conveyor-connectors"
        )
    from conveyor_connectors.shared.journal.postgresql import PostgresStore  # noqa: PLC0415

    namespace = stage.pipeline.partition("/")[0]
    return PostgresStore(f"postgresql://{rest}", f"{namespace}/{stage.storage}", tables)
