"""A journal in PostgreSQL, which lets its stage move between hosts."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from conveyor_connectors.shared.journal.store import RETRY_S
from conveyor_sdk import Busy
from conveyor_sdk.errors import DefinitionError

_CONNECTION = {
    "connect_timeout": "10",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "tcp_user_timeout": "30000",
}
_SESSION = (
    "SET synchronous_commit = on",
    "SET default_transaction_isolation = 'read committed'",
    # A frozen host must not keep the journal locked.
    "SET idle_in_transaction_session_timeout = '20s'",
    "SET lock_timeout = '30s'",
)


class PostgresStore:
    """The `Store` of a PostgreSQL URL. Each journal has a schema of its own.

    Its ID must be known without connecting, so it does not change if the schema is lost. A source
    must therefore also reject a position that its journal does not cover.
    """

    def __init__(self, url: str, storage: str, tables: Sequence[str]) -> None:
        digest = hashlib.sha256(storage.encode()).hexdigest()
        self.id = f"conveyor_journal_{digest[:24]}"
        self.name = f"{self.id} in PostgreSQL"
        self.directory: Path | None = None
        self._lock, self._tables = int(digest[:15], 16), tables
        self._db: psycopg.AsyncConnection[Any] | None = None
        try:
            self._settings: dict[str, Any] = _CONNECTION | conninfo_to_dict(url)
        except psycopg.Error:  # Its message may quote the password.
            raise DefinitionError("CONVEYOR_STATE is not a valid PostgreSQL URL") from None

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Run a transaction that excludes all others. Raise `Busy` if the database fails."""
        try:
            if self._db is None:
                await self._connect()
            await self._begin()
            yield
            await self.run("COMMIT")
        except BaseException as error:
            await self.close()  # It rolls back, without waiting for the server.
            if not isinstance(error, psycopg.Error):
                raise
            raise Busy(
                f"cannot use the journal {self.name}: {' '.join(str(error).split()):.300}. Check "
                "the server in the host's CONVEYOR_STATE, and that its user may create schemas",
                after=RETRY_S,
            ) from None

    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""
        assert self._db is not None
        cursor = await self._db.execute(statement.replace("?", "%s").encode(), values)
        return await cursor.fetchall() if cursor.description else []

    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""
        assert self._db is not None
        async with self._db.cursor() as cursor:
            await cursor.executemany(statement.replace("?", "%s").encode(), rows)

    async def close(self) -> None:
        """Close the connection."""
        db, self._db = self._db, None
        if db is not None:
            await db.close()

    async def _begin(self) -> None:
        await self.run("BEGIN")
        await self.run("SELECT pg_advisory_xact_lock(?)", self._lock)

    async def _connect(self) -> None:
        self._db = await psycopg.AsyncConnection.connect(autocommit=True, **self._settings)
        for statement in (*_SESSION, f"SET search_path = {self.id}"):
            await self.run(statement)
        await self._begin()
        for statement in (f"CREATE SCHEMA IF NOT EXISTS {self.id}", *self._tables, "COMMIT"):
            await self.run(statement)
