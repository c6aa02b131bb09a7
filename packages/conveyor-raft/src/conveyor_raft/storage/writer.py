"""The storage lane: one write in flight, and everything else in between.

Rules kept: writes go to the disk in the order of the core, one at a time; while one is in flight
the core gathers the next, so the disk itself is the clock of the group commit, and nothing lingers.
Compaction, snapshots and maintenance wait until no write does, or have one turn between two writes.
What only adds entries is begun and reported without a task (`FastAppendStorage`).
A full disk is waited
for, the same write is tried again, and nothing is acknowledged meanwhile; any other failure ends
the lane, and with it the node. While a write cannot be finished, because the disk is full or does
not answer, `hindered` hears why, again and again, and an empty reason when it is finished.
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
"""Writes; a disk is as slow as it was in the quickest of them, so a single slow one is none."""

Chore = Callable[[], Awaitable[bool | None]]
"""A chore that returns true is not finished: it is called again, after whatever waits."""


class StorageWriter:
    """Feeds one `LogStorage`; `written` is called after each durable write.

    `stall_seconds`: a write that takes longer is an obstacle.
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
        """Whether `maintain` has its turn before the next write."""
        self._chores: deque[Chore] = deque()
        self._wake: asyncio.Future[None] | None = None
        self.flushes = 0
        self.busy = False
        """Whether a write is in flight or waits; hand over the next one when it is not."""
        self._obstacle = ""
        self._seconds: deque[float] = deque(maxlen=_LATELY)

    @property
    def flush_ms(self) -> int:
        """How long a write has taken of late until it was durable; 0 before there were some."""
        return int(min(self._seconds) * 1000) if len(self._seconds) == _LATELY else 0

    def submit(self, write: Write) -> None:
        """Take the next write; the lane must not be busy."""
        assert not self.busy
        self.busy = True
        rests = self._wake is not None and not self._wake.done()
        if not rests or not self._append(write):
            self._write = write
            self._rouse()

    def add_chore(self, chore: Chore) -> None:
        """Do something with the storage when no write waits; the core asks for few such things."""
        self._chores.append(chore)
        self._rouse()

    async def run(self) -> None:
        """Work until cancelled, or until the disk fails."""
        try:
            await self._work()
        finally:
            self._stalling.cancel()
            self._idling.cancel()

    async def _work(self) -> None:
        storage = self._storage
        restless = True
        chore_is_next = False  # Writes that come without a pause must not keep chores from it.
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
        """Have the storage begin the write, if it can; then no task waits for it."""
        if self._quick is None or not self._quick.append(write, partial(self._appended, write)):
            return False
        self._began = self._loop.time()
        self._stalling.set(self._began + self._stall_seconds)
        return True

    def _appended(self, write: Write, durable: bool) -> None:
        """The storage has ended a write that no task waits for."""
        if not durable:
            self._write = write  # Performing it again says why.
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
        """A write is durable."""
        self._seconds.append(now - self._began)
        self.flushes += 1
        self.busy = False
        self._written(write.write_id)

    async def _flush(self, write: Write) -> None:
        """Perform a write, as often as it takes until there is room for it."""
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
            return  # Only the next write moves the alarm that the last one has set.
        self._hinder(self._obstacle or f"a flush takes longer than {self._stall_seconds:g} s")
        self._stalling.set(self._loop.time() + self._stall_seconds)

    def _hinder(self, reason: str) -> None:
        self._obstacle = reason
        self._hindered(reason)

    async def _sleep(self, seconds: float | None) -> bool:
        """Wait for work; return whether the time passed without any."""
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
