"""Turns the messages of one replication connection into change records.

Nothing is kept for a transaction, so its size does not matter. Each change has two numbers, because
an update of the key becomes a delete and an insert. A replay skips the numbers up to the position.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Iterator
from typing import Any

from conveyor_connectors.postgres.cdc import pgoutput
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.database import SourceDatabase, refreshed
from conveyor_connectors.postgres.cdc.pgoutput import UNCHANGED, Change, Values
from conveyor_connectors.postgres.cdc.position import PLACE, SEEK, Position, format_lsn
from conveyor_connectors.postgres.cdc.records import Shape, as_text
from conveyor_connectors.shared.change_records import (
    BEFORE,
    TRANSACTION,
    VERSION,
    Operation,
    version,
)
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Column
from conveyor_sdk import Busy, Record, Reject

Item = tuple[Record[bytes], bytes]
_log = logging.getLogger(__name__)


class Changes:
    """Emits the changes after a position, and moves that position.

    Attributes:
        transaction: The latest transaction.
        is_in_transaction: Whether more of its changes may follow.
    """

    def __init__(self, db: SourceDatabase, setup: Setup, position: Position) -> None:
        self._db, self._setup, self._position = db, setup, position
        self._shapes: dict[int, Shape] = {}
        self._head, self._count, self._xid = b"", 0, ""
        self.transaction = pgoutput.Begin(0, pgoutput.EPOCH, 0)
        self.is_in_transaction = False

    async def decode(self, messages: list[bytes]) -> AsyncGenerator[Item, None]:
        """Yield the records of the next messages."""
        position = self._position
        self._head = position.head()
        for data in messages:
            try:
                message = pgoutput.parse(data)
            except pgoutput.MalformedMessageError as error:
                raise Busy(
                    f"the replication message after {format_lsn(position.lsn)} is malformed"
                    f" ({error}); connect directly to PostgreSQL, or {SEEK}"
                ) from None
            if type(message) is Change:
                self._count += 2
                if self._count <= position.count or message.oid not in self._setup.tables:
                    continue
                shape = self._shapes[message.oid]
                if message.old is None and message.new is not None:
                    operation: Operation = "insert" if message.is_insert else "update"
                    yield self._item(shape, operation, message.new, self._count)
                else:
                    for item in await self._with_old_row(shape, message):
                        yield item
            elif type(message) is pgoutput.Relation:
                await self._describe(message)
            elif type(message) is pgoutput.Truncate:
                for item in self._truncate(message):
                    yield item
            else:
                self._move(message)

    def _move(self, message: pgoutput.Message | None) -> None:
        if type(message) is pgoutput.Begin:
            self.transaction, self.is_in_transaction = message, True
            self._count, self._xid = 0, str(message.xid)
        elif type(message) is pgoutput.Commit:
            self.is_in_transaction = False
        elif not isinstance(message, pgoutput.Keepalive) or self.is_in_transaction:
            return
        if message.lsn > self._position.lsn:
            self._position.lsn, self._position.count = message.lsn, 0

    def _item(
        self, shape: Shape, operation: Operation, values: Values, count: int, before: str = ""
    ) -> Item:
        position = self._position
        position.count = count
        headers = {VERSION: version(position.epoch, position.lsn, count), TRANSACTION: self._xid}
        if before:
            headers[BEFORE] = before
        record = shape.record(operation, values, headers, self.transaction.time)
        return record, self._head + PLACE.pack(position.lsn, count)

    async def _with_old_row(self, shape: Shape, change: Change) -> list[Item]:
        old, count, key = change.old or [], self._count, shape.key_places
        if not change.has_old_row:
            old = [value if at in key else UNCHANGED for at, value in enumerate(old)]
        if change.new is None:
            return [self._item(shape, "delete", old, count)]
        new = [
            earlier if value is UNCHANGED and earlier is not None else value
            for earlier, value in zip(old, change.new, strict=True)
        ]
        if all(old[at] == new[at] for at in key):
            has_before = self._db.config.before and change.has_old_row
            before = shape.record("delete", old, {}).value.decode() if has_before else ""
            return [self._item(shape, "update", new, count, before)]
        if UNCHANGED in new:
            await self._db.wait_until_visible(self.transaction.xid)
            new = await self._db.run(_completed, shape, new)
        is_deleted = self._position.count == count - 1
        items = [] if is_deleted else [self._item(shape, "delete", old, count - 1)]
        return [*items, self._item(shape, "insert", new, count)]

    async def _describe(self, relation: pgoutput.Relation) -> None:
        if (table := self._setup.tables.get(relation.oid)) is None:
            return
        if not {one.name for one in relation.attributes if one.is_identity} >= set(table.key):
            raise Reject(f"the key or replica identity of table {table.sql} has changed; {SEEK}")
        await self._db.wait_until_visible(self.transaction.xid)
        database = self._setup.server.database
        self._shapes[relation.oid] = await self._db.run(
            lambda session: Shape(session, database, refreshed(session, table), relation.attributes)
        )

    def _truncate(self, message: pgoutput.Truncate) -> Iterator[Item]:
        position, mode = self._position, self._db.config.truncate
        for oid in message.oids:
            self._count += 2
            if self._count <= position.count or (shape := self._shapes.get(oid)) is None:
                continue
            if mode == "stop":
                raise Busy(
                    f"table {shape.table.sql} was truncated. Set truncate: apply to delete its rows"
                    " downstream, or truncate: ignore to keep them"
                )
            position.count = self._count
            if mode == "ignore":
                _log.warning("table %s was truncated; its rows remain downstream", shape.table.sql)
            else:
                stamp = version(position.epoch, position.lsn, position.count)
                yield shape.notice("truncate", stamp, self.transaction.time), position.encode()


def _completed(session: Session, shape: Shape, values: Values) -> Values:
    """Fetch the unchanged values of a row whose key has changed, since no sink has them there.

    If the row has changed again or is gone, a later message corrects the result.
    """
    row: dict[str, Any] = dict(zip(shape.names, values, strict=True))
    table = refreshed(session, shape.table)
    names = [one.name for one in table.columns if row.get(one.name) is UNCHANGED]
    selected = ", ".join(as_text(session, name) for name in names)
    condition = " AND ".join(
        f"t.{session.quote(name)} = {session.bound(Column(name, 'text'), row[name], [])}"
        for name in table.key
    )
    for found in session.query(f"SELECT {selected} FROM {table.only} AS t WHERE {condition}"):  # noqa: S608
        row.update(zip(names, found, strict=True))
    return list(row.values())
