"""The deletes that an existing slot has from before a snapshot.

An attempt that committed no position may have copied rows that were deleted since, so these deletes
precede the snapshot. The slot's other changes are skipped: they may have outdated columns, or gaps
from a time when a table was not published, and the snapshot has their result.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator

import psycopg

from conveyor_connectors.postgres.cdc import pgoutput
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.database import SourceDatabase, current_shape
from conveyor_connectors.postgres.cdc.opening import verified_slot
from conveyor_connectors.postgres.cdc.position import Position
from conveyor_connectors.postgres.cdc.records import Shape
from conveyor_connectors.postgres.cdc.replication import Replication
from conveyor_connectors.shared.change_records import VERSION, version
from conveyor_sdk import Busy, Record


async def earlier_deletes(
    db: SourceDatabase,
    setup: Setup,
    position: Position,
    keep_alive: Callable[[Replication], Coroutine[object, object, None]],
) -> AsyncGenerator[Record[bytes], None]:
    """Yield the deletes between the slot's confirmed LSN and a new position."""
    start = (await verified_slot(db, position)).confirmed
    if not setup.publication or start is None or start == position.lsn:
        return
    shapes = {oid: await db.run(current_shape, setup, one) for oid, one in setup.tables.items()}
    deletes = _Deletes(db, shapes, version(position.epoch))
    await db.evict_predecessor()
    async with db.replication() as connection:
        await connection.start(db.slot, db.publication, start)
        keeping_alive = asyncio.create_task(keep_alive(connection))
        try:
            while True:
                if not (messages := await connection.receive()):
                    connection.confirm(0, wants_reply=True)
                for message in map(pgoutput.parse, messages):
                    if (
                        isinstance(message, pgoutput.Begin | pgoutput.Keepalive)
                        and message.lsn >= position.lsn
                    ):
                        return
                    for record in deletes.of(message):
                        yield record
        except (psycopg.errors.UndefinedObject, pgoutput.MalformedMessageError) as error:
            cause = str(error).partition("\n")[0]
            raise _unusable(db, f"changes that cannot be decoded ({cause})") from None
        finally:
            keeping_alive.cancel()


def _unusable(db: SourceDatabase, content: str) -> Busy:
    return Busy(
        f"the replication slot has {content} from before this snapshot. Empty the copy, then run:"
        f" SELECT pg_drop_replication_slot('{db.slot}');"
    )


class _Deletes:
    """Converts old messages to deletes with the tables' current columns."""

    def __init__(self, db: SourceDatabase, shapes: dict[int, Shape], stamp: str) -> None:
        self._db, self._shapes, self._stamp = db, shapes, stamp
        self._identities: dict[int, dict[tuple[str, int], int]] = {}
        """By table, the index of each column that a delete logs, by its name and type."""

    def of(self, message: pgoutput.Message | None) -> Iterator[Record[bytes]]:
        if isinstance(message, pgoutput.Relation):
            self._identities[message.oid] = {
                (one.name, one.type_oid): at
                for at, one in enumerate(message.attributes)
                if one.is_identity
            }
        elif isinstance(message, pgoutput.Truncate) and self._db.config.truncate != "ignore":
            for shape in filter(None, map(self._shapes.get, message.oids)):
                if self._db.config.truncate == "stop":
                    raise _unusable(self._db, f"a TRUNCATE of {shape.table.sql}")
                yield shape.notice("truncate", self._stamp)
        elif isinstance(message, pgoutput.Change) and message.old and message.oid in self._shapes:
            shape, old, new = self._shapes[message.oid], message.old, message.new
            key = self._key_places(shape)
            if not new or any(new[at] not in (old[at], pgoutput.UNCHANGED) for at in key.values()):
                values = [
                    old[key[one]] if one in key else pgoutput.UNCHANGED for one in shape.names
                ]
                yield shape.record("delete", values, {VERSION: self._stamp})

    def _key_places(self, shape: Shape) -> dict[str, int]:
        table, logged = shape.table, self._identities[shape.table.oid]
        key = [(one.name, one.type_oid) for one in table.columns if one.name in table.key]
        if not logged.keys() >= set(key):
            raise _unusable(self._db, f"changes of {table.sql} with another key")
        return {one[0]: logged[one] for one in key}
