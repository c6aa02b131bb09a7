"""An operator's results that are not emitted yet, because a response has a size limit."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa

from conveyor_sdk.errors import CodecError
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.tables.operators.chunks import ChunkStore
from conveyor_sdk.tables.operators.keys import Integers
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.wire_records import SLICE_ROWS, wire_records
from conveyor_sdk.wire import tables_pb2

EMITTED_BYTES = 8 * 1024 * 1024
"""The estimated size of one call's outputs, which leaves a margin below `ANSWER_BYTES_MAX`."""
_JSON_FIELD_BYTES = 20
_JSON_RECORD_BYTES = 64


class Room:
    """The room that is left in one response, whose rows are tables or, `as_json`, records."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._bytes = EMITTED_BYTES

    @property
    def is_used_up(self) -> bool:
        """Whether the response is full."""
        return not self._bytes

    def check(self, table: pa.Table, columns: Columns) -> None:
        """Raise `CodecError` for a row that cannot be sent, and would block the outbox."""
        output = 0 if self._as_json else tables_pb2.TABLE_OUTPUT_WHOLE
        for begin in range(0, len(table), SLICE_ROWS):
            for record in wire_records(table.slice(begin, SLICE_ROWS), columns, output):
                if record.fault:
                    raise CodecError(f"cannot emit a row: {record.fault}")

    def fill(self, table: pa.Table) -> pa.Table:
        """Return the first rows of a table that fit, and at least one."""
        size = table.nbytes
        if self._as_json:
            names = sum([len(name) + _JSON_FIELD_BYTES for name in table.column_names])
            size = 2 * size + len(table) * (names + _JSON_RECORD_BYTES)
        room, self._bytes = self._bytes, max(self._bytes - size, 0)
        return table if size <= room else table.slice(0, max(len(table) * room // size, 1))


class Outbox:
    """A queue of result rows. Rows that leave in the call that adds them are never stored."""

    def __init__(self, store: ChunkStore) -> None:
        self._store = store
        self._chunks = store.chunks("outbox")

    @property
    def first(self) -> int:
        """No waiting row has an earlier event time. `FOREVER` if the outbox is empty."""
        return min([chunk.first for chunk in self._chunks], default=FOREVER)

    @property
    def is_full(self) -> bool:
        """Whether enough rows are waiting to fill a response."""
        return sum([chunk.size for chunk in self._chunks]) >= EMITTED_BYTES

    def add(self, table: pa.Table, times: Integers) -> None:
        """Append rows with their event times."""
        self._chunks += self._store.write(table, times)

    def take(self, room: Room) -> Iterator[pa.Table]:
        """Remove and yield the rows that fit in a response, and at least one."""
        while self._chunks:
            chunk = self._chunks[0]
            table = room.fill(self._store.read(chunk))
            self._store.consume(chunk, len(table))
            if not chunk.rows:
                del self._chunks[0]
            yield table
            if room.is_used_up:
                return
