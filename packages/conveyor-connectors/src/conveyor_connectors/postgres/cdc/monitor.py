"""Polls the slot and the catalog in a task of its own, which backpressure does not stop."""

from __future__ import annotations

import asyncio

from conveyor_connectors.postgres.cdc.catalog import Slot
from conveyor_connectors.postgres.cdc.changes import Changes
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.database import SourceDatabase
from conveyor_connectors.postgres.cdc.opening import verified_slot, verify_tables
from conveyor_connectors.postgres.cdc.position import Position
from conveyor_sdk.source_events import ReplicationLag

POLL_S = 1.0
_WARNING = "the slot retains more than max_wal_size, so check the server's free disk space"


class Monitor:
    """Reports the lag, writes heartbeats, and notices altered tables.

    Attributes:
        activity: What the source is doing instead of streaming.
        changes: The stream, once it has started.
    """

    def __init__(self, db: SourceDatabase, position: Position) -> None:
        self._db, self._position = db, position
        self.activity = ""
        self.changes: Changes | None = None
        self._seen: tuple[Setup, int] | None = None
        self._goal: Slot | None = None
        self._read_until = position.epoch / 1000 if position.pending else 0.0
        """A time on the server's clock up to which all commits have been read, or 0."""
        self._task = asyncio.create_task(self._poll())

    @property
    def has_failed(self) -> bool:
        """Whether an error has stopped the polling."""
        return self._task.done()

    def check(self) -> None:
        """Raise the error that has stopped the polling, if any."""
        if self.has_failed:
            self._task.result()

    def take_passed_setup(self) -> Setup | None:
        """Return a state of the catalog once no change from before it can follow in the stream."""
        if self._seen is None or self._seen[1] > self._position.lsn:
            return None
        (setup, _), self._seen = self._seen, None
        return setup

    def close(self) -> None:
        """Stop polling."""
        if not self._task.cancel():
            self._task.exception()  # Otherwise asyncio logs it.

    async def _poll(self) -> None:
        db, heartbeat_at = self._db, 0.0
        while True:
            await asyncio.sleep(POLL_S)
            setup = None if self._seen else await db.setup()
            slot = await verified_slot(db, self._position)
            if setup:
                verify_tables(setup, self._position)
                self._seen = setup, slot.wal_end
            self._lag(slot).report()
            if db.config.heartbeat_ms and slot.now >= heartbeat_at:
                heartbeat_at = slot.now + db.config.heartbeat_ms / 1000
                await db.query("SELECT pg_logical_emit_message(true, 'conveyor', 'heartbeat')")

    def _lag(self, slot: Slot) -> ReplicationLag:
        lsn = self._position.lsn
        if self.changes and self.changes.transaction.lsn:
            self._read_until = max(self._read_until, self.changes.transaction.time.timestamp())
        self._goal = self._goal or slot
        for sample in (self._goal, slot):
            if lsn >= sample.wal_end:
                self._read_until, self._goal = max(self._read_until, sample.now), slot
        return ReplicationLag(
            seconds=slot.now - self._read_until if self._read_until else None,
            unread_bytes=slot.wal_end - lsn,
            retained_bytes=slot.retained_bytes,
            activity=self.activity,
            warning=_WARNING if slot.exceeds_wal_size else "",
        )
