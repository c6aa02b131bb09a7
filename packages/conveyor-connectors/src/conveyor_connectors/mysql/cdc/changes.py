"""Turns binlog events into change records, without buffering a transaction."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from conveyor_connectors.mysql.cdc import binlog
from conveyor_connectors.mysql.cdc.binlog import Event
from conveyor_connectors.mysql.cdc.checks import check_cascades, check_definition, explained
from conveyor_connectors.mysql.cdc.gtids import TAGGED
from conveyor_connectors.mysql.cdc.position import SEEK, Position
from conveyor_connectors.mysql.cdc.query_event import read_statement
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.cdc.settings import SourceSettings
from conveyor_connectors.mysql.cdc.statements import Effect, Statement
from conveyor_connectors.mysql.cdc.table_map import TableMap
from conveyor_connectors.mysql.cdc.tables import CapturedTable, Records
from conveyor_connectors.mysql.cdc.wire import Buffer
from conveyor_connectors.shared.change_records import BEFORE, TRANSACTION, VERSION, Operation
from conveyor_sdk import Busy, Reject

SAVEPOINTS_MAX = 10_000
_OPERATIONS: dict[int, Operation] = {
    23: "insert", 24: "update", 25: "delete",  # MariaDB
    30: "insert", 31: "update", 32: "delete", binlog.PARTIAL_UPDATE: "update",
}  # fmt: skip
_UNSUPPORTED = {
    26: "the server reports an incident, in which it failed to log changes",
    34: "a transaction was logged without gtid_mode = ON",
    40: "a transaction was logged with binlog_transaction_compression",
    42: TAGGED,
    **dict.fromkeys(range(165, 172), "an event was logged with log_bin_compress"),
    **{code: f"event type {code} is unknown" for code in (*range(43, 160), *range(172, 256))},
}
_STANDALONE, _PREPARED_XA = 1, 64
_ANY_COLUMN = ""


@dataclass(slots=True)
class _Transaction:
    """The open transaction. One that is standalone ends with its first statement."""

    gtid: str = ""
    time: datetime | None = None
    is_standalone: bool = True
    is_xa: bool = False
    count: int = 0
    tables: dict[int, tuple[TableMap, Records] | None] = field(default_factory=dict)
    savepoints: dict[str, int] = field(default_factory=dict)
    to_copy: set[int] = field(default_factory=set)
    retired: set[tuple[int, str]] = field(default_factory=set)


class Changes:
    """Follows one replication connection, and moves the position."""

    def __init__(
        self,
        config: SourceSettings,
        server: Server,
        tables: Sequence[CapturedTable],
        position: Position,
    ) -> None:
        self._config, self._server, self._position, self._tables = config, server, position, tables
        self._by_place = {one.place: one for one in tables}
        self._maps: dict[str, tuple[bytes, TableMap, Records]] = {}
        self._open = _Transaction()

    def of(self, event: Event) -> Iterator[object]:
        """Yield an event's records with their positions. Raise `Reject` rather than skip any."""
        try:
            yield from self._handle(event)
        except (ValueError, LookupError) as error:
            where = (
                f"{self._server.backend.label} at GTID {self._open.gtid or self._position.gtids}"
            )
            raise Reject(f"cannot follow the binlog of {where:.200}: {error}. {SEEK}") from error

    def _handle(self, event: Event) -> Iterator[object]:
        if event.code in _OPERATIONS:
            yield from self._rows(event)
        elif event.code == binlog.TABLE_MAP:
            self._map(event.body)
        elif event.code in (binlog.MARIADB_GTID, binlog.MYSQL_GTID):
            self._begin(event)
        elif event.code in (binlog.XID, binlog.XA_PREPARE):
            self._commit()
        elif event.code in (binlog.QUERY, binlog.LOAD_QUERY):
            yield from self._query(event)
        elif event.code in _UNSUPPORTED:
            raise ValueError(_UNSUPPORTED[event.code])

    def _begin(self, event: Event) -> None:
        if self._open.count:
            raise ValueError("the server crashed while it was logging the transaction")
        data, time = event.body, datetime.fromtimestamp(event.seconds, UTC)
        if event.code == binlog.MARIADB_GTID:
            number, domain, flags = data.integer(8), data.integer(4), data.integer(1)
            gtid = f"{domain}-{event.server_id}-{number}"
        else:
            gtid, flags = f"{UUID(bytes=data.take(17)[1:])}:{data.integer(8)}", _STANDALONE
        self._open = _Transaction(gtid, time, bool(flags & _STANDALONE), bool(flags & _PREPARED_XA))

    def _commit(self) -> None:
        ended, self._open = self._open, _Transaction()
        self._position.commit(ended.gtid)
        for index in ended.to_copy:
            self._position.set_copy(index, is_needed=True)
        for index, column in ended.retired:
            self._position.retire(index, column)

    def _map(self, data: Buffer) -> None:
        number, _ = data.integer(6), data.take(2)
        database, name = (
            self._server.folded(data.take(data.integer(1) + 1)[:-1].decode()) for _ in range(2)
        )
        self._open.tables[number] = None
        if table := self._by_place.get((database, name)):
            body = data.read()
            if table.name not in self._maps or self._maps[table.name][0] != body:
                logged = TableMap(Buffer(body), self._server, table.columns)
                self._maps[table.name] = body, logged, table.records(logged.columns, logged.key)
            self._open.tables[number] = self._maps[table.name][1:]

    def _rows(self, event: Event) -> Iterator[object]:
        data, operation = event.body, _OPERATIONS[event.code]
        if (table := self._open.tables[data.integer(6)]) is None:
            return
        if self._open.is_xa:
            raise ValueError("XA transactions are not supported, because they may still roll back")
        if event.code == binlog.PARTIAL_UPDATE:
            raise ValueError("a row was logged with binlog_row_value_options = PARTIAL_JSON")
        data.take(2)
        if event.code >= 30:
            data.take(data.integer(2) - 2)
        logged, records = table
        for images in logged.rows(data, 2 if operation == "update" else 1):
            if operation == "update" and records.has_new_key(*images):
                yield from self._change(records, "delete", images[0])
                yield from self._change(records, "insert", images[1])
            else:
                yield from self._change(records, operation, *reversed(images))

    def _change(
        self,
        records: Records,
        operation: Operation,
        row: Sequence[Any] = (),
        before: Sequence[Any] = (),
    ) -> Iterator[object]:
        """A reader resumes at the start of a transaction, and skips what it has emitted."""
        current, stored = self._open, self._position.stored
        current.count += 1
        if stored.current == current.gtid and current.count <= stored.count:
            return
        stored.current, stored.count = current.gtid, current.count
        headers = {VERSION: self._position.version(current.count), TRANSACTION: current.gtid}
        if before and self._config.before:
            headers[BEFORE] = records.encode(before)[0].decode()
        record = (
            records.of(operation, row, headers, current.time)
            if row
            else records.notice(operation, headers)
        )
        yield record, self._position.value()

    def _query(self, event: Event) -> Iterator[object]:
        statement, current = read_statement(event, self._server), self._open
        shape = statement.shape
        if shape.startswith(("BEGIN ", "XA START ")) or shape.endswith(" START TRANSACTION "):
            current.is_standalone, current.is_xa = False, shape.startswith("XA ")
        elif shape.startswith("SAVEPOINT "):
            if len(current.savepoints) >= SAVEPOINTS_MAX:
                current.savepoints.clear()
            current.savepoints[statement.tokens[-1].lower()] = current.count
        elif shape.startswith("ROLLBACK "):
            if current.savepoints.get(statement.tokens[-1].lower(), 0) != current.count:
                raise ValueError(
                    "logged rows were rolled back, in a transaction that also used a temporary or "
                    "non-transactional table"
                )
        else:
            for index, table in enumerate(self._tables):
                if (effect := statement.effect(table.place)) is not Effect.NONE:
                    yield from self._affect(index, effect, statement)
        if current.is_standalone or shape in ("COMMIT ", "ROLLBACK "):
            self._commit()

    def _affect(self, index: int, effect: Effect, statement: Statement) -> Iterator[object]:
        config, table, verb = self._config, self._tables[index], statement.shape.split()[0]
        if effect is Effect.UNLOGGED:
            raise ValueError(f"{verb} on {table.name} was logged without binlog_format = ROW")
        if effect is Effect.REMOVAL and config.truncate == "stop":
            raise Busy(
                f"{verb} has removed or replaced rows of table {table.name} at GTID "
                f"{self._open.gtid}. Set truncate: apply to delete them downstream, or truncate: "
                "ignore to keep them"
            )
        key = {name: table.columns[name].kind for name in table.key}
        self._refresh(table, statement)
        if statement.redefines_key(key | {name: table.columns[name].kind for name in table.key}):
            effect = self._after_key_change(table, effect)
        empties = effect is Effect.REMOVAL and config.truncate == "apply"
        if not empties and self._reuses_column(index, statement):
            effect = Effect.VALUES if effect is Effect.SCHEMA else effect
        if verb == "ALTER":
            self._open.retired.update((index, one) for one in statement.columns().removed)
        if effect is Effect.REMOVAL and not empties and verb != "TRUNCATE":
            self._open.retired.add((index, _ANY_COLUMN))  # A replacement may lack any column.
        yield from self._change(table.records(), "truncate" if empties else "schema")
        copies = empties or (config.snapshot == "initial" and config.after_alter == "snapshot")
        if copies and effect is not Effect.SCHEMA and verb != "TRUNCATE":
            self._open.to_copy.add(index)

    def _refresh(self, table: CapturedTable, statement: Statement) -> None:
        """The statement is checked too, because its foreign key may have been dropped since."""
        table.refresh()
        self._maps.pop(table.name, None)
        for finding in (
            check_cascades(statement, table, self._config),
            check_definition(self._server, table, self._config),
        ):
            if finding and finding.status == "error":
                raise Busy(explained(finding))

    def _after_key_change(self, table: CapturedTable, effect: Effect) -> Effect:
        """A new copy alone would leave the rows with the old keys downstream."""
        gtid = self._open.gtid
        if gtid in self._config.keys_unchanged_at:
            return effect
        if self._config.truncate == "apply":
            return Effect.REMOVAL
        raise Busy(
            f"ALTER TABLE has redefined the key of table {table.name}, so rows with old keys may "
            "remain downstream. Set truncate: apply to empty the table there and copy it again. "
            f"If no key value has changed, as from INT to BIGINT, add '{gtid}' to keysUnchangedAt"
        )

    def _reuses_column(self, index: int, statement: Statement) -> bool:
        """Sinks never drop a column, so a new one would inherit the values of its namesake."""
        altered, config = statement.columns(), self._config
        reused = [
            name
            for name in sorted(altered.added)
            if name in altered.removed
            or any(self._position.may_be_retired(index, one) for one in (name, _ANY_COLUMN))
        ]
        if reused and config.snapshot != "initial" and config.after_alter == "snapshot":
            raise Busy(
                f"the new column {reused[0]!r} of table {self._tables[index].name} may have the "
                "name of an earlier one, whose values remain downstream. Set snapshot: initial to "
                "copy the table, or correct the column there and set afterAlter: continue"
            )
        return bool(reused)
