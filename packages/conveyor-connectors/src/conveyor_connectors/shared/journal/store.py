"""`Store`, the database under a journal."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, ClassVar

from conveyor_sdk import Busy

RETRY_S = 5.0


class Store(ABC):
    """One lazy connection. Statements must suit both SQLite and PostgreSQL, with `?` for values.

    Attributes:
        id: Identifies the journal.
        name: Says where it is, without a secret.
        directory: The directory of its file, if it has one.
    """

    id: str
    name: str
    directory: Path | None = None
    _error: ClassVar[type[Exception]]
    _remedy: ClassVar[str]
    _db: Any = None
    """The driver's asynchronous connection, in autocommit mode."""

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Run a transaction that excludes all others. Raise `Busy` if the database fails."""
        end = self.close
        try:
            if self._db is None:
                await self._connect()
            end = self._roll_back
            await self._begin()
            yield
            await self.run("COMMIT")
        except BaseException as error:
            await end()
            if not isinstance(error, self._error):
                raise
            problem = f"cannot use the journal {self.name}: {' '.join(str(error).split()):.300}"
            raise Busy(f"{problem}. {self._remedy}", after=RETRY_S) from None

    async def close(self) -> None:
        """Close the connection."""
        db, self._db = self._db, None
        if db is not None:
            await db.close()

    async def _roll_back(self) -> None:
        await self.close()  # Unlike ROLLBACK, it does not wait for a server.

    @abstractmethod
    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""

    @abstractmethod
    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""

    @abstractmethod
    async def _connect(self) -> None:
        """Set `_db`, and create the tables."""

    @abstractmethod
    async def _begin(self) -> None: ...
