"""A journal in a SQLite file."""

from __future__ import annotations

import sqlite3
import uuid
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import aiosqlite

from conveyor_connectors.shared.journal.store import Store
from conveyor_sdk.destinations.sqlite.connection import connect
from conveyor_sdk.errors import DefinitionError

_LOCK_WAIT_S = 5.0


class SqliteStore(Store):
    """The `Store` of a state directory. Its file is created at once, with a random ID."""

    _error = sqlite3.Error
    _remedy = "Check the file and the free space on its disk, then restart the connector host"

    def __init__(self, directory: str, storage: str, tables: Sequence[str]) -> None:
        self._path = Path(directory).expanduser().absolute() / f"{storage}.journal.sqlite"
        self.name = str(self._path)
        self.directory = self._path.parent
        self._tables = tables
        try:
            self.id = self._identify()
        except sqlite3.Error as error:
            raise DefinitionError(
                f"cannot open the journal {self.name}: {error}; check that CONVEYOR_STATE is a "
                "writable directory, and restore the file if it is damaged"
            ) from None

    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""
        return list(await self._db.execute_fetchall(statement, values))

    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""
        await self._db.executemany(statement, rows)

    def _identify(self) -> str:
        with closing(connect(self._path, "rwc", _LOCK_WAIT_S, isolation_level=None)) as db:
            db.execute("PRAGMA journal_mode = WAL")
            db.execute("CREATE TABLE IF NOT EXISTS identity (id TEXT NOT NULL)")
            if not db.execute("SELECT id FROM identity").fetchall():
                insert = "INSERT INTO identity SELECT ? WHERE NOT EXISTS (SELECT 1 FROM identity)"
                db.execute(insert, (uuid.uuid4().hex,))
            return str(db.execute("SELECT id FROM identity").fetchone()[0])

    async def _begin(self) -> None:
        await self.run("BEGIN IMMEDIATE")

    async def _roll_back(self) -> None:
        try:
            await self._db.rollback()  # The connection keeps its temporary tables.
        except sqlite3.Error:
            await self.close()

    async def _connect(self) -> None:
        opener = partial(connect, self._path, "rw", _LOCK_WAIT_S, isolation_level=None)
        self._db = await aiosqlite.Connection(opener, iter_chunk_size=64)
        if await self.run("SELECT id FROM identity") != [(self.id,)]:
            raise sqlite3.DatabaseError("it was replaced by another journal")
        for statement in ("BEGIN IMMEDIATE", *self._tables, "COMMIT"):
            await self.run(statement)
