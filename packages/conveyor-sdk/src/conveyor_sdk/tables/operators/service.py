"""Runs a declared operator as a transactional transform."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime

import numpy as np
import pyarrow as pa

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sdk.destinations.database import Database
from conveyor_sdk.errors import DefinitionError, Partial, Reject
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.bad_rows import TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.handlers.tabular.database_transforms import DatabaseTableTransform
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.record import Record
from conveyor_sdk.state import State
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.name_kinds import RETRY_AFTER_S, KindChanged
from conveyor_sdk.state.window_kinds import moment_of
from conveyor_sdk.tables.frames import Keyed
from conveyor_sdk.tables.operators.base import AFTER_ALL, BEFORE_ALL, Operator, Rows, Step
from conveyor_sdk.tables.operators.chunks import ChunkCache, ChunkStore, from_text, to_text
from conveyor_sdk.tables.operators.keys import integers
from conveyor_sdk.tables.operators.outbox import EMITTED_BYTES, Room
from conveyor_sdk.tables.operators.records import UnparsedReader, parsed
from conveyor_sdk.tables.row_metadata import Columns, lost_time, row_times
from conveyor_sdk.wire import info_pb2, tables_pb2

_CHUNKS, _UNFINISHED = "table chunks", "unfinished windows"
"""The names of the operator's states."""
_BATCH_BYTES = EMITTED_BYTES // 2
"""Limits a call's input, so that a join whose rows are twice as wide keeps up with it."""
_EARLIEST = moment_of(datetime(100, 1, 1, tzinfo=UTC))
_LATEST = moment_of(datetime(9900, 1, 1, tzinfo=UTC))
"""The range of event times. It leaves room for their windows within the range of `datetime`."""
_AS_TABLES = (tables_pb2.TABLE_OUTPUT_WHOLE, tables_pb2.TABLE_OUTPUT_BY_KEY)


class OperatorTransform(DatabaseTableTransform):
    """The service that `aggregate`, `deduplicate` and `join` return.

    Args:
        name: The service name.
        operator: What it computes.
        time_column: The column with the event times. Defaults to that of the input.
        lateness: How far the operator stays behind the watermark, in microseconds.
        database: Stores the state; see `transform`.
        schema: The declared schema of the input.
        close_when_idle: Whether event time advances while the sources are live but silent.
    """

    def __init__(
        self,
        name: str,
        operator: Operator,
        *,
        time_column: str | None,
        lateness: int,
        database: Database | None,
        schema: pa.Schema | None,
        close_when_idle: bool = False,
    ) -> None:
        self._operator, self._time_column, self._lateness = operator, time_column, lateness
        self._close_when_idle = close_when_idle
        self._cache = ChunkCache()
        self._room = Room(as_json=False)
        limits, tables = Limits(batch_bytes=_BATCH_BYTES), TableOptions(schema=schema)
        super().__init__(self._handle, Options(name), limits, database, tables)
        if schema is None:
            self.reader = UnparsedReader(None, joins_tables=True, splits_headers=False)
        if operator.delays_results:
            self.at_flush(self._flush)
        else:
            self.at_tick(self._flush)

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.advances_when_idle = self._close_when_idle
        return description

    def refused(self, why: str) -> DefinitionError:
        """Name the stage, because the handler is not the user's code."""
        return DefinitionError(f"transform {self.name}: {why}")

    async def answer(
        self, request: TransformRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """See `DatabaseTransform`. All batches of the call share the room in its response."""
        self._room = Room(as_json=request.call.table_output not in _AS_TABLES)
        return await super().answer(request, traceparent, time)

    def _handle(self, batch: Batch, state: State) -> Iterator[object]:
        step = self._step(state)
        for first, part in self._parsed(step, batch):
            try:
                rows = self._rows(step, part)
                passed = self._operator.add(step, rows)
            except Partial as partial:
                raise Partial({first + row: why for row, why in partial.failures.items()}) from None
            if passed is not None:
                yield Keyed(passed, *self._operator.columns(step, rows))
        yield from self._emitted(step, state)

    def _parsed(self, step: Step, batch: Batch) -> Iterator[tuple[int, Batch]]:
        return parsed(step, batch)

    def _flush(self, state: State) -> Iterator[object]:
        yield from self._emitted(self._step(state), state)

    def _step(self, state: State) -> Step:
        store, signature = ChunkStore(state.entries(_CHUNKS), self._cache), self._operator.signature
        if (stored := store.facts.get("signature")) != signature:
            why = "" if stored is None else self._operator.misfit(stored)
            if why and not store.is_empty:
                raise KindChanged(
                    "the declaration has changed, and the state has rows of the former one. No "
                    "record is lost. Restore it, or discard the state with `conveyor reset "
                    f"PIPELINE --stage STAGE`. {why}",
                    after=RETRY_AFTER_S,
                )
            store.facts = ({} if why else store.facts) | {"signature": signature}
        if state.watermark is None:
            return Step(store, BEFORE_ALL, self._room, state.entries)
        watermark = moment_of(state.watermark)
        # This makes an optimistic transaction conflict with one that has a later watermark.
        store.facts["watermark"] = watermark
        is_end = watermark == HIGHEST_WATERMARK_US
        until = AFTER_ALL if is_end else watermark - self._lateness
        return Step(store, until, self._room, state.entries)

    def _rows(self, step: Step, batch: Batch) -> Rows:
        return self._dated_rows(step, batch, self._time_column or batch.columns.event_time)

    def _dated_rows(self, step: Step, batch: Batch, column: str) -> Rows:
        """Find the event time of each row.

        Raises:
            Partial: Some rows have no usable time.
            TableRejected: An upstream transform has dropped the rows' times.
        """
        table, fact = batch.table, f"time column of {batch.upstream or batch.type}"
        if column:
            step.store.facts[fact] = column
        elif step.store.facts.get(fact) in table.column_names:  # A redriven row of a table.
            column = step.store.facts[fact]
        if column:
            dated = table if column in table.column_names else batch.received
            found = row_times(dated, column).cast(pa.int64()).fill_null(BEFORE_ALL)
        elif upstream := lost_time(batch.received):
            raise TableRejected(
                "the rows have lost their own event times, because the output of transform "
                f"{upstream} has no event-time column; keep the column there, or name one with "
                "event_time="
            )
        else:
            found = batch.event_times().cast(pa.int64()).fill_null(time.time_ns() // 1_000)
        times = integers(found)
        if len(bad := np.flatnonzero((times < _EARLIEST) | (times >= _LATEST))):
            what = f"the event time in column {column!r}" if column else "the event time"
            why = f"{what} is null or outside the years 100 to 9899; fix or filter it upstream"
            raise Partial(dict.fromkeys(bad.tolist(), Reject(why)))
        # A declared schema may omit these columns.
        columns = Columns(
            *[n if n in table.column_names else "" for n in (batch.columns.key, column)]
        )
        return Rows(table, times, columns, batch.type, not batch.is_of_tables, batch.upstream)

    def _emitted(self, step: Step, state: State) -> Iterator[object]:
        """Advance the operator, yield what fits in the response, and save the state."""
        operator = self._operator
        earliest = operator.advance(step)
        if operator.delays_results:
            step.has_more |= step.outbox.is_full
            for table in step.outbox.take(self._room):
                yield self._record(step, table)
            # As ordinary closed windows, the failed ones become dead letters that can be redriven.
            entries = state.entries(_UNFINISHED)
            for key, start, end, partials in step.unfinished:
                entries.put(Entry(json.dumps(key), start, end, to_text(partials)))
            for window in state.failed_windows(_UNFINISHED):
                for table in operator.retried(step, from_text(window.value)):
                    yield self._record(step, table)
            state.report_progress(
                _CHUNKS,
                min(earliest, step.outbox.first),
                has_more=step.has_more or step.outbox.first < AFTER_ALL,
            )
        step.store.save()

    def _record(self, step: Step, table: pa.Table) -> Record[Keyed]:
        keyed = Keyed(table, *self._operator.columns_of(step, table))
        return Record(keyed, type=self.name, headers=self._operator.headers(step))
