"""`Journal`, the durable state of a source that does not fit in its position.

A source writes an entry before it yields a position that refers to it. The journal's ID belongs in
the source's `origin`, so that stored positions are never applied to another journal.
"""

from __future__ import annotations

import asyncio
import sqlite3
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple

import aiosqlite

from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Context
from conveyor_sdk.errors import DefinitionError

VERSION = 1
RETRY_S = 5.0
_TABLE = """
CREATE TABLE IF NOT EXISTS journal (
    id TEXT NOT NULL, run TEXT NOT NULL, term INTEGER NOT NULL, owner INTEGER NOT NULL
);
"""


class Claim(NamedTuple):
    """The right to write a journal, until the partition is opened again.

    Attributes:
        owner: The argument for `Journal.transaction`.
        is_new_run: Whether the source was sought or its pipeline recreated since the last claim.
    """

    owner: int
    is_new_run: bool


class Journal:
    """A SQLite file in the host's state directory, for a source with one partition.

    Args:
        stage: The source's stage. The journal is closed with its resources.
        tables: `CREATE TABLE IF NOT EXISTS` statements for the source's own tables.

    Attributes:
        id: A random name that the journal gets when its file is created.

    Raises:
        DefinitionError: The host has no usable state directory.
    """

    def __init__(self, stage: Stage, tables: str) -> None:
        if "://" in stage.state:
            raise DefinitionError(
                "this source keeps a journal, which cannot be stored in PostgreSQL; run it on a "
                "connector host whose CONVEYOR_STATE is a directory"
            )
        self.path = Path(stage.state).expanduser().absolute() / f"{stage.storage}.journal.sqlite"
        try:
            self.id = self._create(tables)
        except sqlite3.Error as error:
            raise DefinitionError(
                f"cannot open the journal {self.path}: {error}; check that CONVEYOR_STATE is a "
                "writable directory, and restore the file if it is damaged"
            ) from None
        self._connection: aiosqlite.Connection | None = None
        self._lock = asyncio.Lock()
        stage.resources.push_async_callback(self._close)

    @asynccontextmanager
    async def claim(self, ctx: Context) -> AsyncIterator[tuple[aiosqlite.Connection, Claim]]:
        """Fence earlier readers, in a transaction in which the caller can adjust its tables.

        Raises:
            Busy: A later assignment has claimed the journal.
        """
        run = f"{ctx.incarnation}/{ctx.seeks}"
        async with self.transaction(None) as db:
            ((last_run, term, owner),) = await db.execute_fetchall(
                "SELECT run, term, owner FROM journal"
            )
            if run == last_run and ctx.assignment_term < term:
                raise self._fenced()
            await db.execute(
                "UPDATE journal SET run = ?, term = ?, owner = ?",
                (run, ctx.assignment_term, owner + 1),
            )
            yield db, Claim(owner + 1, run != last_run)

    @asynccontextmanager
    async def transaction(self, owner: int | None) -> AsyncIterator[aiosqlite.Connection]:
        """Run a transaction that is on disk when the block ends. `None` skips the fence.

        Raises:
            Busy: The journal has another owner, or cannot be written.
        """
        async with self._lock:
            try:
                db = self._connection or await self._connect()
                try:
                    await db.execute("BEGIN IMMEDIATE")
                    ((found, current),) = await db.execute_fetchall("SELECT id, owner FROM journal")
                    if found != self.id:
                        raise sqlite3.DatabaseError("it was replaced by another journal")
                    if owner not in (None, current):
                        raise self._fenced()
                    yield db
                    await db.commit()
                except BaseException:
                    await db.rollback()
                    raise
            except sqlite3.Error as error:
                raise Busy(
                    f"cannot use the journal {self.path}: {error}. Check the file and the free "
                    "space on its disk, then restart the connector host",
                    after=RETRY_S,
                ) from None

    def _fenced(self) -> Busy:
        return Busy(f"a later assignment of the stage has taken over {self.path}", after=RETRY_S)

    def _create(self, tables: str) -> str:
        with closing(sqlite3.connect(self.path, isolation_level=None)) as db:
            if db.execute("PRAGMA user_version").fetchone()[0] > VERSION:
                raise DefinitionError(
                    f"a later release wrote the journal {self.path}; upgrade the connector host"
                )
            db.execute("PRAGMA journal_mode = WAL")
            db.executescript(f"BEGIN IMMEDIATE; {_TABLE} {tables} PRAGMA user_version = {VERSION};")
            db.execute(
                "INSERT INTO journal SELECT ?, '', 0, 0 WHERE NOT EXISTS (SELECT 1 FROM journal)",
                (uuid.uuid4().hex,),
            )
            db.execute("COMMIT")
            return str(db.execute("SELECT id FROM journal").fetchone()[0])

    async def _connect(self) -> aiosqlite.Connection:
        uri = f"{self.path.as_uri()}?mode=rw"
        self._connection = db = await aiosqlite.connect(uri, uri=True, isolation_level=None)
        await db.execute("PRAGMA synchronous = FULL")
        return db

    async def _close(self) -> None:
        async with self._lock:
            if self._connection is not None:
                db, self._connection = self._connection, None
                await db.close()
