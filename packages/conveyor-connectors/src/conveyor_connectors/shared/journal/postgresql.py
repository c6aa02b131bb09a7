"""A journal in PostgreSQL, which lets its stage move between hosts."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

import psycopg

from conveyor_connectors.shared.journal.store import Store
from conveyor_sdk.destinations.postgresql.connection import connect_options
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.errors import DefinitionError

_SESSION = (
    "SET synchronous_commit = on",
    "SET default_transaction_isolation = 'read committed'",
    # A frozen host must not keep the journal locked.
    "SET idle_in_transaction_session_timeout = '20s'",
    "SET lock_timeout = '30s'",
)


class PostgresStore(Store):
    """The `Store` of a PostgreSQL URL. Each journal has a schema of its own.

    Its ID must be known without connecting, so it does not change if the schema is lost. A source
    must therefore also reject a position that its journal does not cover.
    """

    _error = psycopg.Error
    _remedy = "Check the server in the host's CONVEYOR_STATE, and that its user may create schemas"

    def __init__(self, url: str, storage: str, tables: Sequence[str]) -> None:
        digest = hashlib.sha256(storage.encode()).hexdigest()
        self.id = f"conveyor_journal_{digest[:24]}"
        self.name = f"{self.id} in PostgreSQL"
        self._lock, self._tables = int(digest[:15], 16), tables
        try:
            self._url, self._options = url, connect_options(url, writes=True)
        except ServerTrouble:
            raise DefinitionError("CONVEYOR_STATE is not a valid PostgreSQL URL") from None

    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""
        cursor = await self._db.execute(statement.replace("?", "%s").encode(), values)
        return await cursor.fetchall() if cursor.description else []

    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""
        async with self._db.cursor() as cursor:
            await cursor.executemany(statement.replace("?", "%s").encode(), rows)

    async def _begin(self) -> None:
        await self.run("BEGIN")
        await self.run("SELECT pg_advisory_xact_lock(?)", self._lock)

    async def _connect(self) -> None:
        self._db = await psycopg.AsyncConnection.connect(self._url, **self._options)
        for statement in (*_SESSION, f"SET search_path = {self.id}"):
            await self.run(statement)
        await self._begin()
        for statement in (f"CREATE SCHEMA IF NOT EXISTS {self.id}", *self._tables, "COMMIT"):
            await self.run(statement)
