"""The connection to a log's database, and the handling of its failures.

Invariants:

* Every statement runs to its last row immediately. SQLite does not commit a statement while an
  earlier one that may write, including a checkpoint, is unfinished. The later statement would
  return without an error and without a flush.
* A statement completes even if its caller is canceled, and no other may follow it then.
* A statement that runs out of space is rolled back, and can be retried once the write-ahead log has
  been reset. Any other error is final, because the disk's contents are unknown after a failed
  flush.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn, Self

from conveyor_raft.core.types import LogIndex
from conveyor_raft.errors import DiskFull, Failed
from conveyor_raft.storage.database import Pragmas, connect
from conveyor_raft.storage.database_thread import DatabaseThread
from conveyor_raft.storage.disk_space import found_no_room, is_full, no_room
from conveyor_raft.storage.hard_state import HardStateFiles

Statement = tuple[str, Sequence[object]]
FREE_PAGES_MAX = 16_384
"""In 4 KiB pages. This is the default size of the log between two compactions."""
_PAGES_AT_ONCE = 256


class LogDatabase:
    """One database file. Once `failure` is set, it accepts no more statements."""

    def __init__(self, hard: HardStateFiles) -> None:
        self._hard = hard
        self._connection: DatabaseThread | None = None
        self.path = Path()
        self.failure: Failed | None = None
        self.seal: tuple[LogIndex, int] | None = None
        """The log's last index and CRC to record once the next statement is flushed."""
        self._refused: BaseException | None = None
        """The error of a statement that was started with `begin`."""
        self.wal_is_stale = False
        """Whether the write-ahead log must be reset before the next write."""

    @property
    def connection(self) -> DatabaseThread:
        """The open connection. Raises `Failed` if the database is closed."""
        if self._connection is None:
            raise Failed("the storage is closed")
        return self._connection

    @property
    def is_usable(self) -> bool:
        """Whether the database is open and has not failed."""
        return self._connection is not None and self.failure is None

    @property
    def is_ready(self) -> bool:
        """Whether a write can start without calling `prepare`."""
        return self.is_usable and self._refused is None and not self.wal_is_stale

    async def open(self, path: Path, pragmas: Pragmas) -> None:
        """Open or create the file.

        Raises:
            Failed: SQLite does not accept a setting that durability depends on.
            sqlite3.Error: The file is not a database, or another process has locked it.
        """
        self.path = path
        self.failure = self.seal = self._refused = None
        self.wal_is_stale = False
        self._connection = await connect(path, self._flushed, pragmas)

    async def close(self) -> None:
        """Close the database if it is open."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close()

    async def run(
        self, statement: str, values: Sequence[object] = (), *, stepwise: bool = False
    ) -> None:
        """Run one statement. It is flushed on return, unless a transaction is open.

        Use `stepwise` for a statement with several steps that return no rows, which Python would
        otherwise end after the first step.

        Raises:
            DiskFull: There was no space, and the transaction was rolled back.
            Failed: Any other error occurred.
        """
        if self.failure is not None:
            raise self.failure
        try:
            if stepwise:
                await self.connection.run_script(statement)
            else:
                await self.connection.fetch(statement, values)
        except (sqlite3.Error, OSError, ValueError, Failed) as error:
            await self._refuse(error)

    def begin(self, statement: str, values: Sequence[object], done: Callable[[bool], None]) -> None:
        """Start one statement, and call `done` on the event loop with whether it was flushed.

        After a failure, `prepare` raises the error that `run` would have raised.
        """

        def ended(result: object, error: BaseException | None) -> None:
            self._refused = error
            done(error is None)

        self.connection.begin(statement, values, ended)

    async def _refuse(self, error: BaseException) -> NoReturn:
        """Raise the storage error that corresponds to a statement's exception."""
        if not isinstance(error, sqlite3.Error | OSError | ValueError):
            self.failure = error if isinstance(error, Failed) else None  # From writing the seal.
            raise error
        directory = self.path.parent
        if await asyncio.to_thread(found_no_room, error, directory):
            await self._undo()
            raise no_room("log", directory) from error
        remedy = "Free up space on" if await asyncio.to_thread(is_full, directory) else "Repair"
        self.failure = Failed(
            f"cannot write to {self.path}: {error}; its contents are now unknown, so this node "
            f"stops. {remedy} the disk and restart the node"
        )
        raise self.failure from error

    async def transaction(self, *statements: Statement) -> None:
        """Run the statements in one transaction, which is flushed on return."""
        await self.run("BEGIN IMMEDIATE")
        for statement, values in statements:
            await self.run(statement, values)
        await self.run("COMMIT")

    async def fetch(self, statement: str, values: Sequence[object] = ()) -> list[sqlite3.Row]:
        """Run a query and return its rows."""
        return await self.connection.fetch(statement, values)

    async def prepare(self) -> None:
        """Check that the database accepts writes.

        Raises:
            DiskFull: The disk is still full after an earlier write ran out of space.
            Failed: The database has failed.
        """
        if self.failure is not None:
            raise self.failure
        if self._refused is not None:
            error, self._refused = self._refused, None
            await self._refuse(error)
        if self.wal_is_stale:
            await self.renew_wal()
            if self.wal_is_stale:
                raise no_room("log", self.path.parent)

    async def renew_wal(self) -> None:
        """Reset the write-ahead log, so that no frames from an earlier crash remain in it.

        On a full disk, this is postponed, and so are all writes.
        """
        try:
            await self.run("PRAGMA wal_checkpoint(TRUNCATE)")
            self.wal_is_stale = False
        except DiskFull:
            self.wal_is_stale = True

    async def let_shrink(self) -> None:
        """Enable incremental vacuum, which requires rewriting files of the first release.

        On a full disk, this is postponed until the next start.
        """
        if not await self._number("auto_vacuum"):
            with suppress(DiskFull):
                await self.run("PRAGMA auto_vacuum = INCREMENTAL")
                await self.run("VACUUM")

    async def shrink(self) -> int:
        """Release some free pages at the next checkpoint, and return their number.

        Enough free pages are kept for the log to refill before its next compaction.
        """
        free = await self._number("freelist_count")
        if free <= FREE_PAGES_MAX:
            return 0
        await self.run(f"PRAGMA incremental_vacuum({_PAGES_AT_ONCE})", stepwise=True)
        return free - await self._number("freelist_count")

    async def _number(self, pragma: str) -> int:
        return int((await self.fetch(f"PRAGMA {pragma}"))[0][0])

    def whole(self) -> Self:
        """Guard an operation: if its caller is canceled, mark the database as failed."""
        return self

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, asyncio.CancelledError):
            self.failure = Failed("a write was interrupted; open the storage again")

    async def _undo(self) -> None:
        """Roll back the transaction that ran out of space."""
        self.seal, self.wal_is_stale = None, True
        if self.connection.in_transaction:
            await self.connection.fetch("ROLLBACK")

    def _flushed(self) -> None:
        """Record the seal after a commit. Called in the connection's thread."""
        if self.seal is not None:
            seal, self.seal = self.seal, None
            self._hard.note_seal(*seal)
