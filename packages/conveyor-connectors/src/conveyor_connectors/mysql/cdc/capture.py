"""Alternates between copying tables and following the binlog. Everything here blocks."""

from __future__ import annotations

import logging
import time
import zlib
from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import islice

import pymysql
from pymysql.constants import ER

from conveyor_connectors.mysql.cdc import binlog
from conveyor_connectors.mysql.cdc.changes import Changes
from conveyor_connectors.mysql.cdc.checks import explained, findings
from conveyor_connectors.mysql.cdc.lag import Progress
from conveyor_connectors.mysql.cdc.position import SEEK, Keep, Position
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.cdc.settings import SourceSettings
from conveyor_connectors.mysql.cdc.tables import CapturedTable
from conveyor_connectors.mysql.database import MysqlBackend
from conveyor_connectors.mysql.dialect import outcome_of
from conveyor_connectors.shared.change_records import VERSION
from conveyor_connectors.shared.changes.snapshot import FIRST_PAGE_ROWS, next_page_rows
from conveyor_sdk import Busy, Record, Reject
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.source_events import Advance

ADVANCE_EVERY_S = 0.5
BATCH_RECORDS = 1000
log = logging.getLogger(__name__)


def capture(
    config: SourceSettings, backend: MysqlBackend, resume: object, keep: Keep, progress: Progress
) -> Generator[list[object], None, None]:
    """Yield what the source emits, in batches. An idle server causes empty ones."""
    try:
        with closing(Server(backend)) as server:
            for finding in findings(server, config):
                message = explained(finding)
                if finding.status == "error":
                    raise Busy(message)
                if finding.status == "warning":
                    log.warning("%s", message)
                    progress.warning = message
            copies = len(config.tables) * (config.snapshot == "initial")
            position = Position(resume, server, keep, copies)
            yield from _Capture(config, server, position, progress).run()
    except pymysql.Error as error:
        if error.args[0] == ER.MASTER_FATAL_ERROR_READING_BINLOG:
            raise Reject(
                f"the binlog of {backend.label} was purged or is unreadable at the position, so "
                f"changes are missing. {SEEK}. The server reports: {error.args[1]:.300}"
            ) from None
        raise ServerTrouble(f"cannot read {backend.label}: {outcome_of(error).reason}") from None


class _Capture:
    def __init__(
        self, config: SourceSettings, server: Server, position: Position, progress: Progress
    ) -> None:
        self._config, self._server, self._position = config, server, position
        self._tables = [CapturedTable(name, server) for name in config.tables]
        self._progress = progress

    def run(self) -> Iterator[list[object]]:
        while True:
            index = self._position.next_copy()
            yield from self._follow() if index is None else self._copy(index)

    def _copy(self, index: int) -> Iterator[list[object]]:
        """Pages are newer than the position. The changes since then make the copy converge."""
        table, position, rows_max = self._tables[index], self._position, self._config.batch_size
        with closing(binlog.read_events(self._server.backend, position.gtids)) as events:
            next(events)  # Detect a purged position now rather than after a long copy.
        self._progress.activity = f"copying {table.name}"
        headers = {VERSION: position.version(0)}
        rows, after = min(FIRST_PAGE_ROWS, rows_max), position.stored.after
        while True:
            table.refresh()
            order = zlib.crc32(
                repr([(one, table.columns[one].declared) for one in table.key]).encode()
            )
            records, size = table.records(), 0
            page = table.page(after[1:] if after[:1] == [order] else None, rows)
            batch: list[object] = []
            for row, key in page:
                position.copied(after := [order, *key])
                record = records.of("snapshot", row, headers)
                size += len(record.value) if isinstance(record, Record) else 0
                batch.append((record, position.value()))
            yield batch
            if len(page) < rows:
                break
            rows = next_page_rows(rows, size, rows_max)
        position.set_copy(index, is_needed=False)
        log.info("copied table %s", table.name)
        yield [
            Advance(position.value())
            if after
            else (records.notice("schema", headers), position.value())
        ]

    def _follow(self) -> Iterator[list[object]]:
        """Read until a statement requires a new copy of a table."""
        changes = Changes(self._config, self._server, self._tables, self._position)
        self._progress.activity = ""
        advance_at, advanced = 0.0, None
        with closing(binlog.read_events(self._server.backend, self._position.gtids)) as events:
            for event in events:
                items = changes.of(event)
                while batch := list(islice(items, BATCH_RECORDS)):
                    yield batch
                if self._position.next_copy() is not None:
                    return
                self._progress.reach(event)
                if time.monotonic() >= advance_at:  # Other tables' changes are purged, too.
                    advance_at, position = (
                        time.monotonic() + ADVANCE_EVERY_S,
                        self._position.value(),
                    )
                    yield [Advance(position)] if position != advanced else []
                    advanced = position
