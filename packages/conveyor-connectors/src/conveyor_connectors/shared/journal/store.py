"""`Store`, the database under a journal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Protocol

RETRY_S = 5.0


class Store(Protocol):
    """One lazy connection. Statements must suit both SQLite and PostgreSQL, with `?` for values.

    Attributes:
        id: Identifies the journal.
        name: Says where it is, without a secret.
        directory: The directory of its file, if it has one.
    """

    id: str
    name: str
    directory: Path | None

    def transaction(self) -> AbstractAsyncContextManager[None]:
        """Run a transaction that excludes all others. Raise `Busy` if the database fails."""

    async def run(self, statement: str, *values: object) -> list[Any]:
        """Execute a statement, and return its rows."""

    async def run_many(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Execute a statement for each row of values."""

    async def close(self) -> None:
        """Close the connection."""
