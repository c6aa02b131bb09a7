"""The service of the `postgres-cdc` source, which alternates between copying and streaming."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing, suppress

import psycopg

from conveyor_connectors.postgres.cdc.backlog import earlier_deletes
from conveyor_connectors.postgres.cdc.changes import Changes
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.copying import copy_table
from conveyor_connectors.postgres.cdc.database import SourceDatabase, current_shape
from conveyor_connectors.postgres.cdc.monitor import Monitor
from conveyor_connectors.postgres.cdc.opening import open_position, verified_slot, verify_history
from conveyor_connectors.postgres.cdc.position import Position
from conveyor_connectors.postgres.cdc.replication import Replication
from conveyor_connectors.postgres.cdc.settings import SourceSettings
from conveyor_connectors.shared.change_records import version
from conveyor_connectors.stage import Stage
from conveyor_sdk import Advance, Context, Source, source

RESET = b"reset"
"""The position before the first one, while rows from before the snapshot are being deleted."""
STATUS_S = 0.5
"""The interval at which the slot is confirmed, and at which an idle position advances."""
_log = logging.getLogger(__name__)


def build_source(config: SourceSettings, stage: Stage) -> Source:
    """Return the service. `conveyor pause` and `conveyor delete` find the slot in its origin."""
    committed: dict[int, int] = {}

    @source(name=stage.service, origin=f"replication slot {config.slot_name(stage)}")
    async def read(resume: object, ctx: Context) -> AsyncGenerator[object, None]:
        is_new = resume in (None, RESET)
        position = None if is_new else Position.decode(resume)
        with closing(SourceDatabase(config, stage, ctx.assignment_term)) as db:
            setup = await db.setup()
            position = await open_position(db, setup, position, after_seek=ctx.seeks > 0)
            for one in setup.findings():
                if one.status == "warning":
                    _log.warning("%s: %s; %s", one.subject, one.message, one.remedy)
            with closing(Monitor(db, position)) as monitor:
                capture = Capture(db, setup, position, monitor, committed)
                phase = capture.start(is_new=is_new, after_seek=ctx.seeks > 0)
                while True:
                    async with aclosing(phase):
                        async for item in phase:
                            yield item
                    phase = await capture.next_phase()

    @read.ended
    async def note_commit(data: object) -> None:
        if data == RESET:
            return
        position = Position.decode(data)
        lsn = max(position.lsn, committed.get(position.epoch, 0))
        committed.clear()
        committed[position.epoch] = lsn

    read.needs_order = True
    read.needs_partition_order = config.truncate == "apply"
    return read


class Capture:
    """The phases of one open partition.

    `committed` has the committed LSN under its epoch, so that a late commit from before a seek
    confirms nothing.
    """

    def __init__(
        self,
        db: SourceDatabase,
        setup: Setup,
        position: Position,
        monitor: Monitor,
        committed: dict[int, int],
    ) -> None:
        self._db, self._setup, self._position = db, setup, position
        self._monitor, self._committed = monitor, committed
        self._is_reading = False

    async def start(self, *, is_new: bool, after_seek: bool) -> AsyncGenerator[object, None]:
        """Yield the first position. Before a new snapshot, delete the rows that are outdated."""
        position = self._position
        if is_new and after_seek and self._db.config.truncate == "apply":
            for known in position.pending:
                shape = await self._db.run(
                    current_shape, self._setup, self._setup.tables[known.oid]
                )
                yield shape.notice("truncate", version(position.epoch)), RESET
        elif is_new:
            self._monitor.activity = "reading the deletes in its existing slot"
            deletes = earlier_deletes(self._db, self._setup, position, self._confirm)
            async with aclosing(deletes):
                async for record in deletes:
                    yield record, RESET
        yield Advance(position.encode())

    async def next_phase(self) -> AsyncGenerator[object, None]:
        """Return the copy of the next pending table, or else the stream."""
        position, monitor = self._position, self._monitor
        monitor.check()
        if not position.pending:
            monitor.activity = ""
            return self._stream()
        table = self._setup.tables[position.pending[0].oid]
        if position.after is None:
            # The stream lacks what they wrote before the table was published.
            monitor.activity = f"waiting for open transactions on {table.sql}"
            await self._db.wait_for_writers(table)
        number, total = len(position.copied) + 1, len(self._setup.tables)
        monitor.activity = f"copying {table.sql} (table {number} of {total})"
        _log.info("%s", monitor.activity)
        return copy_table(self._db, self._setup, position)

    async def _stream(self) -> AsyncGenerator[object, None]:
        """Yield changes until a table needs to be copied again."""
        db, position = self._db, self._position
        changes, due = Changes(db, self._setup, position), 0.0
        self._monitor.changes = changes
        await db.evict_predecessor()
        async with db.replication() as connection:
            await verify_history(connection, position)
            await connection.start(db.slot, db.publication, position.lsn)
            await verified_slot(db, position)  # The server would silently start at a later LSN.
            confirming = asyncio.create_task(self._confirm(connection))
            try:
                while not position.pending:
                    async for item in changes.decode(await connection.receive()):
                        yield item
                    self._is_reading = True
                    if time.monotonic() >= due:
                        due = time.monotonic() + STATUS_S
                        self._monitor.check()
                        async for notice in self._follow_schema():
                            yield notice
                        yield Advance(position.encode())
            except psycopg.Error:
                self._monitor.check()
                raise
            finally:
                confirming.cancel()

    async def _confirm(self, connection: Replication) -> None:
        """Send status messages, also without credit, or the server would close the connection."""
        with suppress(psycopg.Error):  # The reader reports it.
            while not self._monitor.has_failed:
                lsn = min(self._committed.get(self._position.epoch, 0), self._position.lsn)
                connection.confirm(lsn, wants_reply=self._is_reading)
                self._is_reading = False
                await asyncio.sleep(STATUS_S)
            # A server that is shutting down would otherwise wait until backpressure ends.
            connection.disconnect()

    async def _follow_schema(self) -> AsyncGenerator[object, None]:
        """Announce added columns, or schedule a copy. `ALTER TABLE` is not in the stream."""
        position = self._position
        if (setup := self._monitor.take_passed_setup()) is None:
            return
        for known in list(position.copied):
            table = setup.tables[known.oid]
            if table.known == known:
                continue
            position.copied.remove(known)
            if table.is_altered(known):
                position.altered.add(table.oid)
            if table.needs_copy(known, was_altered=table.oid in position.altered):
                _log.warning("ALTER TABLE may have changed the existing rows of %s", table.sql)
                if self._db.config.snapshot == "initial":
                    position.pending.append(table.known)
                    continue
            position.copied.append(table.known)
            shape = await self._db.run(current_shape, setup, table)
            stamp = version(position.epoch, position.lsn, position.count)
            yield shape.notice("schema", stamp), position.encode()
