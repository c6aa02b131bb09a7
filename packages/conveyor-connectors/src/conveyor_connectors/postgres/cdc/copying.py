"""The snapshot of one table.

Each page is a transaction of its own, so the rows are of different ages. The stream then replays
every change since before the first page with a higher version, which makes the copy consistent.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import Any

from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.database import SourceDatabase, current_shape, refreshed
from conveyor_connectors.postgres.cdc.position import Position, with_key
from conveyor_connectors.postgres.cdc.records import Shape, as_text
from conveyor_connectors.shared.change_records import VERSION, version
from conveyor_connectors.shared.changes.snapshot import FIRST_PAGE_ROWS, fetch_page, next_page_rows
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Column
from conveyor_sdk import Advance


async def copy_table(
    db: SourceDatabase, setup: Setup, position: Position
) -> AsyncGenerator[object, None]:
    """Yield the remaining rows of the first pending table, and mark it as copied."""
    table = setup.tables[position.pending[0].oid]
    key = [Column(name, "text") for name in table.key]

    def fetch(session: Session, limit: int) -> tuple[Shape, Sequence[Sequence[Any]]]:
        session.query(f"LOCK TABLE ONLY {table.sql} IN ACCESS SHARE MODE")  # Keeps the columns.
        shape = current_shape(session, setup, refreshed(session, table))
        selected = [as_text(session, name) for name in shape.names]
        after = position.after
        return shape, fetch_page(session, table.only, selected, key=key, after=after, rows=limit)

    headers = {VERSION: version(position.epoch, position.lsn, position.count)}
    start, mark = position.without_key(), position.encode()
    limit = min(FIRST_PAGE_ROWS, db.config.batch_size)
    while True:
        shape, rows = await db.run(fetch, limit)
        size = 0
        for row in rows:
            position.after = [row[at] for at in shape.key_places]
            mark = with_key(start, position.after) or mark  # A restart repeats a very long key.
            record = shape.record("snapshot", row, headers)
            size += len(record.value)
            yield record, mark
        if len(rows) < limit:
            break
        limit = next_page_rows(limit, size, db.config.batch_size)
    is_empty, position.after = position.after is None, None
    position.copied.append(position.pending.pop(0))
    mark = position.encode()
    yield (shape.notice("schema", headers[VERSION]), mark) if is_empty else Advance(mark)
