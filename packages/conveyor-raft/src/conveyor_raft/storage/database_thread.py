"""`DatabaseThread`: one SQLite connection, and the only thread that uses it.

What for: a flush blocks, and the event loop must not. What is handed over is done in order; whoever
handed it over is called back on the loop, in the same round in which the loop hears of it. A future
and a task would take two more rounds, and a write by itself costs little more than such rounds. The
thread has a bell of its own (`_LoopWaker`), because `call_soon_threadsafe` costs the loop more
than most
of what it is called for.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, TypeVar

T = TypeVar("T")

Done = Callable[[Any, BaseException | None], None]
"""Is given the result, or what was raised instead."""
_ROWS_AT_ONCE = 64
_ONE = (1).to_bytes(8, sys.byteorder)
"""What makes an event descriptor readable, and a pipe as well."""
_Job = tuple[Callable[[], Any], Done]


class DatabaseThread:
    """Make one with `open`. `close` ends the thread; so does the end of the program."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._bell = _LoopWaker(self._loop)
        self._connection: sqlite3.Connection | None = None

    @classmethod
    async def open(cls, connect: Callable[[], sqlite3.Connection]) -> DatabaseThread:
        """Start the thread, and have it open the connection; raise what that raises."""
        database = cls()
        # A program whose event loop has ended without closing this must end all the same.
        Thread(target=database._work, name="raft database", daemon=True).start()
        try:
            database._connection = await database.call(connect)
        except BaseException:
            database._end()
            raise
        return database

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection, for functions that run in the thread.

        Raises:
            ValueError: it is closed.
        """
        if self._connection is None:
            raise ValueError("the database is closed")
        return self._connection

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open; ask it when nothing is under way."""
        return self.connection.in_transaction

    def hand_over(self, function: Callable[[], Any], done: Done) -> None:
        """Have the function run after all earlier ones; then `done` is called on the event loop."""
        self._jobs.put((function, done))

    async def call(self, function: Callable[[], T]) -> T:
        """Return what the function returns in the thread; it runs even if the caller gives up."""
        future: asyncio.Future[T] = self._loop.create_future()
        self.hand_over(function, partial(_settle, future))
        return await future

    def begin(self, statement: str, values: Sequence[object], done: Done) -> None:
        """Have one statement run to its last row; then `done` is called on the event loop."""
        self.hand_over(partial(_fetch, self.connection, statement, values), done)

    async def fetch(self, statement: str, values: Sequence[object] = ()) -> list[Any]:
        """Run one statement to its last row, and return the rows."""
        return await self.call(partial(_fetch, self.connection, statement, values))

    async def rows(self, query: str) -> AsyncIterator[Any]:
        """Yield the rows that a query finds, a few at a time; it is ended when the caller ends."""
        cursor = await self.call(partial(self.connection.execute, query))
        try:
            while found := await self.call(partial(cursor.fetchmany, _ROWS_AT_ONCE)):
                for row in found:
                    yield row
        finally:
            self.hand_over(cursor.close, _ignore)

    async def run_script(self, statements: str) -> None:
        """Run statements whose rows nobody wants, each to its end."""
        await self.call(partial(self.connection.executescript, statements))

    async def close(self) -> None:
        """Close the connection after everything that was handed over, and end the thread."""
        connection, self._connection = self._connection, None
        if connection is not None:
            try:
                await self.call(connection.close)
            finally:
                self._end()

    def _end(self) -> None:
        """End the thread; nobody waits for it any more."""
        self._bell.unhook()
        self._jobs.put(None)

    def _work(self) -> None:
        ring = self._bell.ring
        while (job := self._jobs.get()) is not None:
            function, done = job
            result, error = None, None
            try:
                result = function()
            except BaseException as raised:
                error = raised
            ring(done, result, error)
            del function, done, job, result, error  # Nothing is kept alive while this waits.
        self._bell.close()


class _LoopWaker:
    """Has the event loop call what a thread has ended. Only that thread rings and closes it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._ended: deque[tuple[Done, Any, BaseException | None]] = deque()
        if hasattr(os, "eventfd"):
            self._reads = self._writes = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        else:
            self._reads, self._writes = os.pipe()
            os.set_blocking(self._reads, False)
        loop.add_reader(self._reads, self._answer)

    def ring(self, done: Done, result: Any, error: BaseException | None) -> None:
        """In the thread: have `done` called with how its work has ended."""
        self._ended.append((done, result, error))
        os.write(self._writes, _ONE)

    def unhook(self) -> None:
        """On the loop: hear it no more."""
        if not self._loop.is_closed():
            self._loop.remove_reader(self._reads)

    def close(self) -> None:
        """In the thread, at its end: nobody rings any more."""
        for number in {self._reads, self._writes}:
            os.close(number)

    def _answer(self) -> None:
        """Call everybody whose work has ended by now."""
        os.read(self._reads, len(_ONE))
        ended = self._ended
        while ended:
            done, result, error = ended.popleft()
            try:
                done(result, error)
            except Exception as raised:
                self._loop.call_exception_handler(
                    {"message": "what follows a write has failed", "exception": raised}
                )


def _ignore(result: object, error: BaseException | None) -> None:
    """Nobody waits for this."""


def _settle(future: asyncio.Future[T], result: T, error: BaseException | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


def _fetch(connection: sqlite3.Connection, statement: str, values: Sequence[object]) -> list[Any]:
    return connection.execute(statement, values).fetchall()
