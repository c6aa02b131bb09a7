"""Sinks whose handlers take tables."""

from __future__ import annotations

import threading
import zlib
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from typing import Any

import numpy as np

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.deduplication.written_records import WrittenRecords
from conveyor_sdk.errors import Partial
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import Arguments, Limits, Values, read_values
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.sinks import Sink, answer_of
from conveyor_sdk.handlers.tabular.bad_rows import Isolation, Work
from conveyor_sdk.handlers.tabular.batches import Batch, Indexes
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.service import TableService, rolled_back
from conveyor_sdk.handlers.transactional.database_service import noted_stage
from conveyor_sdk.handlers.transactional.database_sinks import DatabaseSink

PARTLY_WRITTEN_MAX = 256
"""The number of partly written tables that a sink without a destination keeps track of."""


class TableSink(TableService, Sink):
    """A table sink without a destination.

    Bisection writes the good rows of a table, and nothing can roll that back. The process keeps
    their indexes, and leaves them out when the table is redelivered without its bad rows.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        limits: Limits,
        tables: TableOptions,
        *,
        idempotent: bool,
    ) -> None:
        super().__init__(function, options, limits, idempotent=idempotent)
        self.take_tables(tables)
        self._partly_written: dict[Hashable, Indexes] = {}
        self._lock = threading.Lock()

    @property
    def wants_lineage(self) -> bool:
        """Always True, because record IDs identify the partly written tables."""
        return True

    async def answer(
        self, request: SinkRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request and return the serialized response."""
        time.start()
        values = read_values(self.input, request)
        arguments = Arguments(self, request.call, request.lineage, traceparent)
        work = _Writes(self, arguments)
        if self._partly_written:
            names = {place: _name_of(request, place) for place in values.indexes}
            with self._lock:
                known = {at: self._partly_written.pop(name, None) for at, name in names.items()}
            work.written = {place: rows for place, rows in known.items() if rows is not None}
        isolation = _isolation(work, values, request, time)
        isolation.partly_good.update(work.written)
        batches = self.reader.read(request, values.indexes, values.errors, work.written)
        await self.run_batches(batches, isolation, request.call)
        with self._lock:
            for place in work.written.keys() & values.errors.keys() if request.lineage else ():
                self._partly_written[_name_of(request, place)] = work.written[place]
            while len(self._partly_written) > PARTLY_WRITTEN_MAX:
                del self._partly_written[next(iter(self._partly_written))]
        return answer_of(request, values)


def _name_of(request: SinkRequest, place: int) -> Hashable:
    record_id = request.lineage[LINEAGE_BYTES * place : LINEAGE_BYTES * (place + 1)]
    return noted_stage(request.call), record_id, zlib.crc32(request.payloads[place])


class _Writes(Work):
    """Writes without a transaction.

    Attributes:
        written: By input, the rows that are written although their table may fail.
    """

    is_reversible = False

    def __init__(self, sink: TableSink, arguments: Arguments) -> None:
        self.written: dict[int, Indexes] = {}
        self._sink, self._arguments = sink, arguments

    async def handle(self, batch: Batch) -> None:
        try:
            await self._sink.write(self._sink.value_of(batch), self._arguments, batch.inputs)
        except Partial as partial:
            listed = list(map(int, partial.failures))
            if listed and min(listed) >= 0 and max(listed) < len(batch):
                self._note(batch, np.setdiff1d(np.arange(len(batch)), listed))
            raise

    async def probe(self, batch: Batch) -> None:
        await self.handle(batch)
        self._note(batch, np.arange(len(batch)))

    def _note(self, batch: Batch, indexes: Indexes) -> None:
        for place in batch.inputs if batch.is_of_tables else ():
            rows = batch.rows[indexes[batch.places[indexes] == place]]
            self.written[place] = np.concatenate([self.written.get(place, rows[:0]), rows])


class DatabaseTableSink(TableService, DatabaseSink):
    """A table sink with a transactional destination."""

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        limits: Limits,
        database: Database,
        tables: TableOptions,
    ) -> None:
        super().__init__(function, options, limits, database)
        self.take_tables(tables)

    async def _write_once(
        self,
        transaction: Transaction,
        values: Values,
        request: SinkRequest,
        traceparent: str,
        time: CallTime,
    ) -> None:
        """Write the inputs that are not duplicates, and store their IDs."""
        call, lineage, errors = request.call, request.lineage, values.errors
        stage = noted_stage(call)
        records = WrittenRecords(transaction, stage, lineage, request.ended, request.progress)
        left, given = records.unwritten(), {"db": transaction.connection}
        arguments = Arguments(self, call, lineage, traceparent, given=given)
        work = _Transacted(self, arguments, transaction)
        batches = self.reader.read(request, left, errors)
        await self.run_batches(batches, _isolation(work, values, request, time), call)
        if errors:  # A record that occurs twice must not be acknowledged by its second copy.
            repeated = records.repeated().items()
            errors.update({place: errors[first] for place, first in repeated if first in errors})
        records.note([place for place in left if place not in errors])


class _Transacted(Work):
    """Writes each batch in a savepoint."""

    is_reversible = True

    def __init__(
        self, sink: DatabaseTableSink, arguments: Arguments, transaction: Transaction
    ) -> None:
        self._sink, self._arguments, self._transaction = sink, arguments, transaction

    async def handle(self, batch: Batch) -> None:
        value = self._sink.value_of(batch)
        with self._transaction.part():
            await self._sink.write(value, self._arguments, batch.inputs)

    async def probe(self, batch: Batch) -> None:
        await self.handle(batch)

    def trial(self) -> AbstractContextManager[object]:
        return rolled_back(self._transaction)


def _isolation(work: Work, values: Values, request: SinkRequest, time: CallTime) -> Isolation:
    turn = request.turns.__getitem__ if request.turns else None
    return Isolation(work, values.errors, time, is_last=request.call.last_attempt, turn=turn)
