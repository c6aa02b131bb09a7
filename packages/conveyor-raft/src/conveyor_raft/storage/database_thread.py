"""`DatabaseThread`: one SQLite connection and the only thread that uses it.

A flush blocks, so it cannot run on the event loop. Jobs run in order, and each callback runs in the
same loop iteration that learns of its completion. A future and a task would take two more
iterations, which cost almost as much as the write itself. The thread wakes the loop through
`_LoopWaker`, because `call_soon_threadsafe` costs more than most of these callbacks.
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
"""A callback that receives a job's result or its exception."""
_ROWS_AT_ONCE = 64
_ONE = (1).to_bytes(8, sys.byteorder)
"""A value that makes both an eventfd and a pipe readable."""
_Job = tuple[Callable[[], Any], Done]


class DatabaseThread:
    """Create an instance with `open`. The thread ends on `close` or at process exit."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._bell = _LoopWaker(self._loop)
        self._connection: sqlite3.Connection | None = None

    @classmethod
    async def open(cls, connect: Callable[[], sqlite3.Connection]) -> DatabaseThread:
        """Start the thread and open the connection in it, propagating any error."""
        database = cls()
        # A daemon thread lets the process exit even if `close` is never called.
        Thread(target=database._work, name="raft database", daemon=True).start()
        try:
            database._connection = await database.call(connect)
        except BaseException:
            database._end()
            raise
        return database

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection, for use by functions that run in the thread.

        Raises:
            ValueError: The connection is closed.
        """
        if self._connection is None:
            raise ValueError("the database is closed")
        return self._connection

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. Valid only while no job is running."""
        return self.connection.in_transaction

    def hand_over(self, function: Callable[[], Any], done: Done) -> None:
        """Queue a function for the thread. `done` is then called on the event loop."""
        self._jobs.put((function, done))

    async def call(self, function: Callable[[], T]) -> T:
        """Run a function in the thread. It completes even if the caller is canceled."""
        future: asyncio.Future[T] = self._loop.create_future()
        self.hand_over(function, partial(_settle, future))
        return await future

    def begin(self, statement: str, values: Sequence[object], done: Done) -> None:
        """Queue one statement to run to completion. `done` is called on the event loop."""
        self.hand_over(partial(_fetch, self.connection, statement, values), done)

    async def fetch(self, statement: str, values: Sequence[object] = ()) -> list[Any]:
        """Run one statement to completion and return its rows."""
        return await self.call(partial(_fetch, self.connection, statement, values))

    async def rows(self, query: str) -> AsyncIterator[Any]:
        """Yield a query's rows, fetching them in batches. The cursor is closed on exit."""
        cursor = await self.call(partial(self.connection.execute, query))
        try:
            while found := await self.call(partial(cursor.fetchmany, _ROWS_AT_ONCE)):
                for row in found:
                    yield row
        finally:
            self.hand_over(cursor.close, _ignore)

    async def run_script(self, statements: str) -> None:
        """Run several statements to completion and discard their rows."""
        await self.call(partial(self.connection.executescript, statements))

    async def close(self) -> None:
        """Close the connection after all queued jobs, and end the thread."""
        connection, self._connection = self._connection, None
        if connection is not None:
            try:
                await self.call(connection.close)
            finally:
                self._end()

    def _end(self) -> None:
        """End the thread without waiting for it."""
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
            del function, done, job, result, error  # Hold no references while idle.
        self._bell.close()


class _LoopWaker:
    """Runs a thread's callbacks on the event loop. Only that thread rings and closes it."""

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
        """Schedule `done` with a job's outcome. Called in the thread."""
        self._ended.append((done, result, error))
        os.write(self._writes, _ONE)

    def unhook(self) -> None:
        """Stop listening for wake-ups. Called on the loop."""
        if not self._loop.is_closed():
            self._loop.remove_reader(self._reads)

    def close(self) -> None:
        """Close the descriptors. Called in the thread when it ends."""
        for number in {self._reads, self._writes}:
            os.close(number)

    def _answer(self) -> None:
        """Run the callbacks of all completed jobs."""
        os.read(self._reads, len(_ONE))
        ended = self._ended
        while ended:
            done, result, error = ended.popleft()
            try:
                done(result, error)
            except Exception as raised:
                self._loop.call_exception_handler(
                    {"message": "the callback of a database write failed", "exception": raised}
                )


def _ignore(result: object, error: BaseException | None) -> None:
    """Discard a job's outcome."""


def _settle(future: asyncio.Future[T], result: T, error: BaseException | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


def _fetch(connection: sqlite3.Connection, statement: str, values: Sequence[object]) -> list[Any]:
    return connection.execute(statement, values).fetchall()
