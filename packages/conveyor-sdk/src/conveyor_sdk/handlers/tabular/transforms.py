"""Stateless transforms whose handlers take tables.

The handler gets each input separately, so that its outputs do not depend on how the sidecar groups
inputs into calls. Only a `row_for_row` handler gets many records at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.called_service import Arguments, Limits, read_values
from conveyor_sdk.handlers.calls.failures import ANSWER_BYTES_MAX, answer_full
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options, Shape
from conveyor_sdk.handlers.tabular.bad_rows import Isolation, TableRejected, Work
from conveyor_sdk.handlers.tabular.batches import Batch, Indexes
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.reports import shared_fields
from conveyor_sdk.handlers.tabular.service import TableService
from conveyor_sdk.handlers.transforms import AnswerFull, Outputs, Transform
from conveyor_sdk.record import Record
from conveyor_sdk.state.advice import warn_once
from conveyor_sdk.tables.frames import Keyed, is_table, to_arrow
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns, lost_time, with_lost_time
from conveyor_sdk.values.json_forms import kind_name


@dataclass(frozen=True, slots=True, kw_only=True)
class OfRecords(Keyed):
    """The outputs of some `rows` of a batch of records: one for each, or several for one."""

    rows: Indexes


class TableTransformBase(TableService, Transform):
    """Calls the handler of a stateless or transactional table transform."""

    tables: TableOptions

    async def call_handler(
        self, batch: Batch, arguments: Arguments, emit: Callable[[object], None]
    ) -> None:
        """Call the handler, and pass each result, which is a `Keyed` or a `Record`, to `emit`."""
        result = self.handler(self.value_of(batch), **arguments.of(batch.inputs))
        if self.shape is Shape.ASYNC_GENERATOR:
            async with aclosing(result) as results:
                async for one in results:
                    emit(self._checked(one, batch))
        elif self.shape is Shape.GENERATOR:
            for one in result:
                emit(self._checked(one, batch))
        else:
            emit(self._checked(await result if self.shape.on_loop else result, batch))

    def _checked(self, result: object, batch: Batch) -> object:
        if isinstance(result, Record) and is_table(result.value):
            return replace(result, value=self._keyed(result.value, batch))
        if is_table(result):
            return self._keyed(result, batch)
        if result is None or isinstance(result, Keyed | Record):
            return result
        raise TableRejected(
            f"the handler returned {kind_name(result)}; return a pyarrow Table or RecordBatch, a "
            "Polars or pandas DataFrame, or None. Wrap a single value in Record(...)"
        )

    def _keyed(self, frame: object, batch: Batch) -> Keyed:
        """Name the output's key and event-time columns: as declared, or else as in the input."""
        table, names = to_arrow(frame), []
        for option, inherited in batch.columns._asdict().items():
            name = getattr(self.tables, option)
            if name is None:
                name = inherited if inherited in table.schema.names else ""
                if inherited and not name and table.num_rows:
                    warn_once(
                        (self, option),
                        f"The output of transform {self.name} lacks the column {inherited!r}, so "
                        f"its rows lose their own {option.replace('_', ' ')}. Keep the column, or "
                        f'name another with {option}=. Pass {option}="" if this is intended.',
                    )
            names.append(name)
        key, event_time = names
        lost_by = "" if event_time else self._time_lost_by(batch)
        return Keyed(with_lost_time(table, lost_by), key, event_time)

    def _time_lost_by(self, batch: Batch) -> str:
        """Return the transform that has lost the rows' times, if the output has no time column."""
        if batch.columns.event_time:
            return self.name
        is_joined = not isinstance(self, TableTransform) and batch.first.HasField("event_time")
        return lost_time(batch.received) or (self.name if is_joined else "")


class TableTransform(TableTransformBase):
    """A stateless table transform."""

    def __init__(
        self, function: Callable[..., Any], options: Options, limits: Limits, tables: TableOptions
    ) -> None:
        super().__init__(function, options, limits)
        if tables.row_for_row and self.shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR):
            raise self.refused("with row_for_row=True, return one table instead of yielding")
        self.take_tables(tables, joins_tables=False)

    async def made(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> tuple[Outputs, dict[int, BaseException]]:
        """Call the handler and return its outputs, and the errors by input index."""
        time.start()
        values = read_values(self.input, request)
        work = _Outputs(self, request, self._arguments(request, traceparent, {}))
        batches = self.reader.read(request, values.indexes, values.errors)
        isolation = Isolation(work, values.errors, time, is_last=request.call.last_attempt)
        singly = [one for batch in batches for one in self._separately(batch)]
        await self.run_batches(singly, isolation, request.call)
        return work.outputs, values.errors

    def _separately(self, batch: Batch) -> Iterator[Batch]:
        if batch.is_of_tables or self.tables.row_for_row or len(batch) == 1:
            yield batch
            return
        warn_once(
            (self, "single records"),
            f"Transform {self.name} takes tables but receives single records, so it is called once "
            "per row, which is slow. If it returns one row per input row, declare "
            "row_for_row=True. Otherwise make the upstream stage emit tables.",
        )
        for row in np.arange(len(batch)).reshape(-1, 1):
            yield batch.take(row)


class _Outputs(Work):
    """Collects the outputs of one call."""

    is_reversible = True

    def __init__(
        self, transform: TableTransform, request: TransformRequest, arguments: Arguments
    ) -> None:
        self.outputs = Outputs(request)
        self._transform, self._request, self._arguments = transform, request, arguments
        self._is_full = False

    async def handle(self, batch: Batch) -> None:
        if self._is_full:
            raise answer_full()
        self.outputs.begin()
        try:
            await self._emit(batch, self.outputs)
        except AnswerFull:
            self.outputs.undo()
            self._is_full = self.outputs.run.size > 0
            raise answer_full() if self._is_full else too_many_outputs() from None
        except BaseException:
            self.outputs.undo()
            raise

    async def probe(self, batch: Batch) -> None:
        try:
            await self._emit(batch, Outputs(self._request))
        except AnswerFull:
            raise too_many_outputs() from None

    async def _emit(self, batch: Batch, outputs: Outputs) -> None:
        inherited = shared_fields(batch.first).SerializeToString(deterministic=True)

        def emit(result: object) -> None:
            if isinstance(result, OfRecords):
                self._add_of_records(result, batch.take(result.rows), outputs)
                return
            if self._transform.tables.row_for_row:
                result = _row_for_row(result, batch)
                if not batch.is_of_tables:
                    self._add_rows(result, batch, outputs)
                    return
            outputs.add(batch.inputs[0], result, inherited)

        await self._transform.call_handler(batch, self._arguments, emit)

    def _add_of_records(self, result: Keyed, batch: Batch, outputs: Outputs) -> None:
        if len(result.table) == len(batch):
            self._add_rows(result, batch, outputs)
        else:
            fields = shared_fields(batch.first).SerializeToString(deterministic=True)
            outputs.add(batch.inputs[0], Keyed(result.table, result.key, result.event_time), fields)

    def _add_rows(self, result: Keyed, batch: Batch, outputs: Outputs) -> None:
        """Emit each row as the output of its own record, with a schema that keeps its types."""
        table, columns = to_arrow(result.table), Columns(result.key, result.event_time)
        rows = to_records(table, columns)
        if rows.faults:
            raise CodecError(next(iter(rows.faults.values())))
        schema = b""
        if self._request.call.table_output:
            schema = table.schema.remove_metadata().serialize().to_pybytes()
        for place, payload, own in zip(batch.inputs, rows.payloads, rows.others, strict=True):
            fields = shared_fields(batch.records[place])
            fields.row_schema = schema
            if any(columns):
                named = type(fields).FromString(own)
                fields.key = named.key if columns.key else fields.key
                if named.HasField("event_time"):
                    fields.event_time.CopyFrom(named.event_time)
                    fields.ClearField("event_time_lost_by")
            outputs.add(place, payload, fields.SerializeToString(deterministic=True))


def _row_for_row(result: object, batch: Batch) -> Keyed:
    count = len(result.table) if isinstance(result, Keyed) else 0
    if not isinstance(result, Keyed) or count != len(batch):
        raise CodecError(
            f"the handler got {len(batch)} rows and returned {count}; return a table with one row "
            "per input row, or remove row_for_row=True"
        )
    return result


def too_many_outputs() -> TableRejected:
    """Return the error for one input whose outputs do not fit in a response."""
    return TableRejected(
        f"the outputs of one input exceed {ANSWER_BYTES_MAX} bytes; emit smaller tables upstream"
    )
