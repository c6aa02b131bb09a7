"""The storage writer: one write in flight, with maintenance between writes.

Writes reach the disk one at a time, in the core's order. While one is in flight, the core batches
the next, so the disk's speed paces the group commit without any added delay. Compaction, snapshots
and maintenance run when no write is waiting, or take one step between two writes. Plain appends
start and complete without a task (`FastAppendStorage`).

On a full disk, the same write is retried and nothing is acknowledged meanwhile. Any other failure
stops the node. While a write is blocked by a full or stalled disk, `hindered` is called repeatedly
with the reason, and with an empty string once it completes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

from conveyor_raft.core.output import Write
from conveyor_raft.errors import DiskFull
from conveyor_raft.storage.base import FastAppendStorage, LogStorage
from conveyor_raft.support.deadline_timer import DeadlineTimer

_IDLE_SECONDS = 0.2
_FULL_SECONDS = 0.25
_LATELY = 5
"""`flush_ms` is the minimum over this many writes, so one slow write does not count."""

Chore = Callable[[], Awaitable[bool | None]]
"""A maintenance job. If it returns True, it is unfinished and is queued again."""


class StorageWriter:
    """Drives one `LogStorage` and calls `written` after each durable write.

    A write that takes longer than `stall_seconds` is reported to `hindered`.
    """

    def __init__(
        self,
        storage: LogStorage,
        written: Callable[[int], None],
        hindered: Callable[[str], None],
        stall_seconds: float,
    ) -> None:
        self._storage = storage
        self._quick = storage if isinstance(storage, FastAppendStorage) else None
        self._written = written
        self._hindered = hindered
        self._stall_seconds = stall_seconds
        self._loop = asyncio.get_running_loop()
        self._stalling = DeadlineTimer(self._loop, self._stall)
        self._idling = DeadlineTimer(self._loop, self._rouse)
        self._write: Write | None = None
        self._began = 0.0
        self._is_due = False
        """Whether `maintain` must run before the next write."""
        self._chores: deque[Chore] = deque()
        self._wake: asyncio.Future[None] | None = None
        self.flushes = 0
        self.busy = False
        """Whether a write is in flight or queued. Submit the next one only when false."""
        self._obstacle = ""
        self._seconds: deque[float] = deque(maxlen=_LATELY)

    @property
    def flush_ms(self) -> int:
        """The duration of the fastest recent write, or 0 until there are enough samples."""
        return int(min(self._seconds) * 1000) if len(self._seconds) == _LATELY else 0

    def submit(self, write: Write) -> None:
        """Submit the next write. The writer must not be busy."""
        assert not self.busy
        self.busy = True
        rests = self._wake is not None and not self._wake.done()
        if not rests or not self._append(write):
            self._write = write
            self._rouse()

    def add_chore(self, chore: Chore) -> None:
        """Queue a maintenance job. The core requests few, so the queue needs no bound."""
        self._chores.append(chore)
        self._rouse()

    async def run(self) -> None:
        """Run until canceled or until the disk fails."""
        try:
            await self._work()
        finally:
            self._stalling.cancel()
            self._idling.cancel()

    async def _work(self) -> None:
        storage = self._storage
        restless = True
        chore_is_next = False  # Continuous writes must not starve the chores.
        while True:
            if self._is_due:
                self._is_due = False
                await storage.maintain(idle=False)
                restless = chore_is_next = True
            elif self._write is not None and not (chore_is_next and self._chores):
                write, self._write = self._write, None
                if not self._append(write):
                    await self._flush(write)
                    self._end(write, self._loop.time())
                    self._is_due = True
            elif self._chores and (self._write is not None or not self.busy):
                chore = self._chores.popleft()
                try:
                    unfinished = await chore()
                except DiskFull:
                    unfinished = True
                    await asyncio.sleep(_FULL_SECONDS)
                if unfinished:
                    self._chores.append(chore)
                restless, chore_is_next = True, False
            elif await self._sleep(_IDLE_SECONDS if restless else None):
                await storage.maintain(idle=True)
                restless = False

    def _append(self, write: Write) -> bool:
        """Try to start the write on the fast path, and return whether that worked."""
        if self._quick is None or not self._quick.append(write, partial(self._appended, write)):
            return False
        self._began = self._loop.time()
        self._stalling.set(self._began + self._stall_seconds)
        return True

    def _appended(self, write: Write, durable: bool) -> None:
        """Handle the completion of a fast-path write."""
        if not durable:
            self._write = write  # Repeating it on the slow path raises the error.
            self._rouse()
            return
        if self._obstacle:
            self._hinder("")
        now = self._loop.time()
        assert self._quick is not None
        if self._chores or self._quick.is_restless:
            self._is_due = True
            self._rouse()
        else:
            self._idling.set(now + _IDLE_SECONDS)
        self._end(write, now)

    def _end(self, write: Write, now: float) -> None:
        """Record and report a durable write."""
        self._seconds.append(now - self._began)
        self.flushes += 1
        self.busy = False
        self._written(write.write_id)

    async def _flush(self, write: Write) -> None:
        """Perform a write, retrying while the disk is full."""
        self._began = self._loop.time()
        self._stalling.set(self._began + self._stall_seconds)
        try:
            while True:
                try:
                    await self._storage.write(write)
                    return
                except DiskFull as error:
                    self._hinder(str(error))
                    await asyncio.sleep(_FULL_SECONDS)
        finally:
            if self._obstacle:
                self._hinder("")
            self._stalling.set(None)

    def _stall(self) -> None:
        if not self.busy:
            return  # The timer of a completed write is left running until the next write.
        self._hinder(self._obstacle or f"a flush is taking longer than {self._stall_seconds:g} s")
        self._stalling.set(self._loop.time() + self._stall_seconds)

    def _hinder(self, reason: str) -> None:
        self._obstacle = reason
        self._hindered(reason)

    async def _sleep(self, seconds: float | None) -> bool:
        """Wait for work, and return whether the timeout expired without any."""
        wake = self._wake = self._loop.create_future()
        self._idling.set(None if seconds is None else self._loop.time() + seconds)
        try:
            await wake
        finally:
            self._wake = None
            self._idling.set(None)
        return not self.busy and not self._chores and not self._is_due

    def _rouse(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)
