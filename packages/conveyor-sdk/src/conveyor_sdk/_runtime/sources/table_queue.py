"""Hands a partition's tables to its sender, in order with its single records.

At most one cut waits for credit. It is queued only when the run of single records is empty, so it
always precedes what the run holds. Arrow is imported with the first table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from conveyor_sdk._runtime.sources.cuts import Cutter
from conveyor_sdk._runtime.sources.placeholders import Placeholders
from conveyor_sdk.carrier import RECORD_BYTES_MAX, native
from conveyor_sdk.carrier.record_run import SourceRun
from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.record import Record, other_fields
from conveyor_sdk.tables.frames import to_arrow
from conveyor_sdk.wire import closed_pb2, record_pb2, tables_pb2

if TYPE_CHECKING:
    from conveyor_sdk._runtime.sources.table_cuts import Cut, Singles, TableCuts
    from conveyor_sdk.readers.row_offsets import BadRow

_ROWS_ON_LOOP = 10_000
"""A larger frame is converted to Arrow in a thread."""
_NO_REDRIVE = (
    ". This dead letter cannot be redriven: push the corrected row, or fix the source and seek"
)


class TableQueue:
    """The tables of one open partition.

    Args:
        source: The partition's source.
        run: Its buffer of single records.
        sent_some: Waits until the sender has taken a batch.
        output: The call's `table_output`.
        plan: The cuts to repeat.
        resume: The encoded position at which the partition was opened.

    Attributes:
        cut: The cut to send next, if any.
        cutter: Follows the plan.
    """

    def __init__(  # noqa: PLR0917 - has one caller
        self,
        source: Source,
        run: SourceRun,
        sent_some: Callable[[], Awaitable[None]],
        output: int,
        plan: tables_pb2.CutPlan | None,
        resume: bytes,
    ) -> None:
        if output not in (tables_pb2.TABLE_OUTPUT_WHOLE, tables_pb2.TABLE_OUTPUT_BY_KEY):
            output = tables_pb2.TABLE_OUTPUT_UNSPECIFIED
        if plan is None or not (output and source.stable_offsets):
            plan = tables_pb2.CutPlan()
        self.cut: Cut | None = None
        self.cutter = Cutter(plan.ranges, plan.horizon, int.from_bytes(resume[:8], "big"))
        self._source = source
        self._run = run
        self._sent_some = sent_some
        self._output = output
        self._cuts: TableCuts | None = None

    async def put(self, value: Any, position: object, placeholders: Placeholders) -> None:
        """Queue the rows of a table, waiting for the sender as needed.

        Raises:
            CodecError: The source cannot yield this table.
            Busy: The rows contradict the cut plan.
        """
        fields = self._fields(value)
        frame = value.value if isinstance(value, Record) else value
        is_small = len(frame) <= _ROWS_ON_LOOP or type(frame).__module__.startswith("pyarrow")
        table = to_arrow(frame) if is_small else await asyncio.to_thread(to_arrow, frame)
        from conveyor_sdk._runtime.sources import table_cuts  # noqa: PLC0415 - imports Arrow

        if self._cuts is None:
            columns = (self._source.key, self._source.event_time)
            self._cuts = table_cuts.TableCuts(self.cutter, columns, self._output)
        run = self._run
        for output in self._cuts.outputs(table, position, fields, run.last):
            if isinstance(output, table_cuts.Cut):
                while run.count or self.cut:
                    await self._sent_some()
                self.cut = output
            elif isinstance(output, table_cuts.Singles):
                self._add(output)
            else:
                await self._add_bad(output, fields, placeholders)
            while run.full:
                await self._sent_some()
        run.last = self._cuts.last

    def take(self) -> tuple[list[Any], closed_pb2.ClosedSourceBatch, int]:
        """Remove the cut. Return its serialized records, its other fields and its size."""
        cut, self.cut = self.cut, None
        assert cut is not None
        run = native.record_run.RecordRun(RECORD_BYTES_MAX)
        for record in cut.records:
            run.add(record.payload, record.others)
        rest = closed_pb2.ClosedSourceBatch(
            offsets=cut.offsets,
            rows=[record.rows for record in cut.records],
            first_offset=cut.first_offset,
        )
        return run.parts, rest, run.size

    def _add(self, singles: Singles) -> None:
        for record in singles.records:
            self._run.add(record.payload, record.others)
        self._run.marks.extend(singles.offsets)

    async def _add_bad(self, bad: BadRow, fields: bytes, placeholders: Placeholders) -> None:
        """Add a bad row. One that a dead letter cannot hold is still in the source's input."""
        record = record_pb2.Record(payload=bad.payload).SerializeToString() + fields
        reason = bad.reason
        if not (bad.payload and placeholders.can_keep(record)):
            record, reason = b"", reason + _NO_REDRIVE
        while not placeholders.has_room_for(record):
            await self._sent_some()
        self._run.last = bad.offset
        placeholders.add(bad.offset, reason, bad.text, record)
        self._run.marks.append(bad.offset)

    def _fields(self, value: object) -> bytes:
        """Return the serialized fields that all rows of a table share."""
        if not self._source.stable_offsets:
            raise CodecError(
                f"source {self._source.name} yields a table, which needs an offset for every row; "
                "declare @source(stable_offsets=True), or yield the rows one by one"
            )
        record = value if isinstance(value, Record) else Record(None)
        kind = record.type or self._source.name
        return other_fields(Record(None, record.key, kind, record.headers, record.event_time))
