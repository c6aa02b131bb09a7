"""One connection to the database of a log, and what its failures mean.

Rules kept:

* Every statement is run to its last row at once. SQLite commits a statement only when no earlier
  one that may write is unfinished, and a checkpoint counts as such: the later one would return
  without an error, and without a flush.
* A statement runs to its end even if its caller gives up, and then nothing may follow it.
* A statement that finds no room is taken back, and may be tried again once the write-ahead log has
  been begun anew. Whatever else SQLite or the file system refuses is final, because after a failed
  flush nobody knows what is on the disk.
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
"""Of 4 KiB each: what a log takes by default before it is cut."""
_PAGES_AT_ONCE = 256


class LogDatabase:
    """The database in one file. `failure`: why nothing is accepted any more."""

    def __init__(self, hard: HardStateFiles) -> None:
        self._hard = hard
        self._connection: DatabaseThread | None = None
        self.path = Path()
        self.failure: Failed | None = None
        self.seal: tuple[LogIndex, int] | None = None
        """How far the log reaches, and its CRC there, when the next statement is flushed."""
        self._refused: BaseException | None = None
        """How a statement that was only begun has failed."""
        self.wal_is_stale = False
        """Whether the write-ahead log must be begun anew before anything is written."""

    @property
    def connection(self) -> DatabaseThread:
        """The connection; raise if there is none."""
        if self._connection is None:
            raise Failed("the storage is closed")
        return self._connection

    @property
    def is_usable(self) -> bool:
        """Whether it is open, and has not failed."""
        return self._connection is not None and self.failure is None

    @property
    def is_ready(self) -> bool:
        """Whether `prepare` has nothing to say."""
        return self.is_usable and self._refused is None and not self.wal_is_stale

    async def open(self, path: Path, pragmas: Pragmas) -> None:
        """Open or make the file.

        Raises:
            Failed: it does not accept a setting that acknowledged entries depend on.
            sqlite3.Error: the file is no database, or somebody else has it.
        """
        self.path = path
        self.failure = self.seal = self._refused = None
        self.wal_is_stale = False
        self._connection = await connect(path, self._flushed, pragmas)

    async def close(self) -> None:
        """Close it, if it is open."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close()

    async def run(
        self, statement: str, values: Sequence[object] = (), *, stepwise: bool = False
    ) -> None:
        """Run one statement; flushed on return, unless a transaction is open.

        `stepwise`: it takes steps that have no result, and Python ends others after the first.

        Raises:
            DiskFull: there was no room, and nothing of the transaction was written.
            Failed: everything else.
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
        """Begin one statement, and say on the event loop whether it was flushed.

        If it was not, `prepare` raises what `run` would have raised.
        """

        def ended(result: object, error: BaseException | None) -> None:
            self._refused = error
            done(error is None)

        self.connection.begin(statement, values, ended)

    async def _refuse(self, error: BaseException) -> NoReturn:
        """Raise what it means that a statement ended like this."""
        if not isinstance(error, sqlite3.Error | OSError | ValueError):
            self.failure = error if isinstance(error, Failed) else None  # the seal
            raise error
        directory = self.path.parent
        if await asyncio.to_thread(found_no_room, error, directory):
            await self._undo()
            raise no_room("log", directory) from error
        remedy = "Make room on" if await asyncio.to_thread(is_full, directory) else "Repair"
        self.failure = Failed(
            f"{self.path} refused a write: {error}; what it holds now is not known, so this"
            f" node stops. {remedy} the disk and start it again"
        )
        raise self.failure from error

    async def transaction(self, *statements: Statement) -> None:
        """Run all statements, or none; flushed on return."""
        await self.run("BEGIN IMMEDIATE")
        for statement, values in statements:
            await self.run(statement, values)
        await self.run("COMMIT")

    async def fetch(self, statement: str, values: Sequence[object] = ()) -> list[sqlite3.Row]:
        """Return what a query finds."""
        return await self.connection.fetch(statement, values)

    async def prepare(self) -> None:
        """Make sure that something may be written.

        Raises:
            DiskFull: there has been no room since a write found none.
            Failed: nothing may be written any more.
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
        """Begin a new write-ahead log, so that nothing of an earlier crash is left behind its end.

        On a full disk that has to wait, and so have writes.
        """
        try:
            await self.run("PRAGMA wal_checkpoint(TRUNCATE)")
            self.wal_is_stale = False
        except DiskFull:
            self.wal_is_stale = True

    async def let_shrink(self) -> None:
        """Let the file give back what is free in it; files of the first release are written anew.

        On a full disk that has to wait for another start.
        """
        if not await self._number("auto_vacuum"):
            with suppress(DiskFull):
                await self.run("PRAGMA auto_vacuum = INCREMENTAL")
                await self.run("VACUUM")

    async def shrink(self) -> int:
        """Give some free pages back, at the next checkpoint; return how many.

        As many stay as the log fills again before it is cut the next time.
        """
        free = await self._number("freelist_count")
        if free <= FREE_PAGES_MAX:
            return 0
        await self.run(f"PRAGMA incremental_vacuum({_PAGES_AT_ONCE})", stepwise=True)
        return free - await self._number("freelist_count")

    async def _number(self, pragma: str) -> int:
        return int((await self.fetch(f"PRAGMA {pragma}"))[0][0])

    def whole(self) -> Self:
        """If the caller gives up, what it began goes on in its thread: let nothing follow it."""
        return self

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, asyncio.CancelledError):
            self.failure = Failed("a write was interrupted; open the storage again")

    async def _undo(self) -> None:
        """Leave the transaction that found no room; it was not committed."""
        self.seal, self.wal_is_stale = None, True
        if self.connection.in_transaction:
            await self.connection.fetch("ROLLBACK")

    def _flushed(self) -> None:
        """In the thread of the connection: what was committed is durable."""
        if self.seal is not None:
            seal, self.seal = self.seal, None
            self._hard.note_seal(*seal)
