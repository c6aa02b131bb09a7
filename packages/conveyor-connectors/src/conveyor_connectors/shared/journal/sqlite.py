"""A journal in a SQLite file."""

from __future__ import annotations

import sqlite3
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import aiosqlite

from conveyor_connectors.shared.journal.store import RETRY_S
from conveyor_sdk import Busy
from conveyor_sdk.errors import DefinitionError


class SqliteStore:
    """The `Store` of a state directory. Its file is created at once, with a random ID."""

    def __init__(self, directory: str, storage: str, tables: Sequence[str]) -> None:
        self._path = Path(directory).expanduser().absolute() / f"{storage}.journal.sqlite"
        self.name = str(self._path)
        self.directory: Path | None = self._path.parent
        self._tables = tables
        self._db: aiosqlite.Connection | None = None
        try:
            self.id = self._identify()
        except sqlite3.Error as error:
            raise DefinitionError(
                f"cannot open the journal {self.name}: {error}; check that CONVEYOR_STATE is a "
                "writable directory, and restore the file if it is damaged"
            ) from None

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Run a transaction that excludes all others. Raise `Busy` if the database fails."""
        try:
            db = self._db or await self._connect()
            try:
                await db.execute("BEGIN IMMEDIATE")
                yield
                await db.commit()
            except BaseException:
                await db.rollback()
                raise
        except sqlite3.Error as error:
            raise Busy(
                f"cannot use the journal {self.name}: {error}. Check the file and the free space "
                "on its disk, then restart the connector host",
                after=RETRY_S,
            ) from None

    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""
        assert self._db is not None
        return list(await self._db.execute_fetchall(statement, values))

    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""
        assert self._db is not None
        await self._db.executemany(statement, rows)

    async def close(self) -> None:
        """Close the connection."""
        db, self._db = self._db, None
        if db is not None:
            await db.close()

    def _identify(self) -> str:
        with closing(sqlite3.connect(self._path, isolation_level=None)) as db:
            db.execute("PRAGMA journal_mode = WAL")
            db.execute("CREATE TABLE IF NOT EXISTS identity (id TEXT NOT NULL)")
            if not db.execute("SELECT id FROM identity").fetchall():
                insert = "INSERT INTO identity SELECT ? WHERE NOT EXISTS (SELECT 1 FROM identity)"
                db.execute(insert, (uuid.uuid4().hex,))
            return str(db.execute("SELECT id FROM identity").fetchone()[0])

    async def _connect(self) -> aiosqlite.Connection:
        uri = f"{self._path.as_uri()}?mode=rw"
        self._db = db = await aiosqlite.connect(uri, uri=True, isolation_level=None)
        try:
            await self.run("PRAGMA synchronous = FULL")
            if await self.run("SELECT id FROM identity") != [(self.id,)]:
                raise sqlite3.DatabaseError("it was replaced by another journal")
            for statement in ("BEGIN IMMEDIATE", *self._tables, "COMMIT"):
                await self.run(statement)
        except BaseException:
            await self.close()
            raise
        return db
