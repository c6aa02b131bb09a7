"""One open partition of a source: reading, batching, and sending within the credit.

Two tasks serve a partition. The reader drives the user's generator into a buffer of one batch. The
sender empties the buffer, as far as credit allows, when it is full or when the linger time has
passed since the last batch. A fast generator is thus read in full batches, and a slow one is not
delayed. The batch size grows while batches fill quickly or wait for credit. A generator that blocks
is made to share the loop (`loop_share.py`).

A yielded value is encoded immediately and copied once, when its batch is joined
(`carrier/record_run.py`). Plain `bytes` with stable offsets bypass the per-record code in this
module.

A record above the size limit is replaced by its size, digest and position (`Oversize`), so that it
is reported and the source continues. A value that cannot be encoded is handled likewise, and its
dead letter names the offending field and shows the value (`placeholders.py`).

An `Advance` is sent after all earlier records, unless a later record or `Advance` replaces it.
A `Backlog` is sent before the next batch, and a `ReplicationLag` at once. A `WatermarkLimit` is
sent before the batch that it applies to. None needs credit.

Tables pass through `table_queue.py`, and each of their cuts is a batch of its own.

An exception from the generator fails the partition after all yielded records are sent, and the
sidecar decides when to reopen it. When the generator returns, a bounded source has finished the
partition. An unbounded one is restarted a second later, without the sidecar noticing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container
from contextlib import aclosing
from datetime import timedelta
from numbers import Integral
from typing import Any
from weakref import WeakKeyDictionary

from conveyor_sdk._runtime.sources.credit import Credit
from conveyor_sdk._runtime.sources.loop_share import LoopShare
from conveyor_sdk._runtime.sources.placeholders import Placeholders
from conveyor_sdk._runtime.sources.record_items import take_record
from conveyor_sdk._runtime.sources.row_fields import with_row_fields
from conveyor_sdk._runtime.sources.table_queue import TableQueue
from conveyor_sdk._runtime.sources.watermark_limits import WatermarkLimits
from conveyor_sdk.carrier import (
    FRAME_BYTES_MAX,
    FRAME_BYTES_TARGET,
    FRAME_RECORDS_MAX,
    RECORD_BYTES_MAX,
    native,
)
from conveyor_sdk.carrier.columns import varint
from conveyor_sdk.carrier.record_run import NOT_TAKEN, TAKEN
from conveyor_sdk.context import Context
from conveyor_sdk.errors import CodecError, Outcome
from conveyor_sdk.handlers.calls.failures import handler_errors, kind_of, meant
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.positions.log_offsets import LogOffset, LogTracker, Progress
from conveyor_sdk.positions.position import checked_offset, log_identity
from conveyor_sdk.record import PAYLOAD_BYTES_MAX, Record, in_source, other_fields
from conveyor_sdk.source_events import (
    Advance,
    Backlog,
    ReplicationLag,
    Unreadable,
    WatermarkLimit,
    lag_listener,
)
from conveyor_sdk.tables.frames import holds_table
from conveyor_sdk.values.codec import encode, with_payload
from conveyor_sdk.values.json_forms import depicted
from conveyor_sdk.wire import closed_pb2, record_pb2, source_pb2, tables_pb2

LINGER_S = 0.005
BATCH_TIMES_MAX = 4
"""A batch can grow to this multiple of `FRAME_RECORDS_MAX` if earlier ones filled fast or
waited.
"""
QUICK_S = 0.01
"""A batch must fill within this time for the next to grow, because nothing else runs meanwhile."""
WAITING_MAX = 32
"""While more partitions than this wait for credit, batches stay small to save memory."""
REOPEN_AFTER_S = 1.0
"""The delay before an unbounded source's generator is restarted after it returns."""
_BACKLOG_MAX = 2**63 - 1
_EXCERPT_BYTES = 4000
_EVENTS = frozenset({Advance, Backlog, ReplicationLag, Unreadable})
_log = logging.getLogger("conveyor_sdk.partition_stream")

_troubles: WeakKeyDictionary[Source, dict[str, str]] = WeakKeyDictionary()
"""The last logged failure of each partition, so that repeated failures are logged only once."""

Write = Callable[[bytes], Awaitable[None]]
"""Sends a serialized `ReadResponse`."""


class PartitionStream:
    """One open partition."""

    def __init__(
        self,
        source: Source,
        name: str,
        resume: bytes,
        credit: Credit,
        write: Write,
        *,
        table_output: int = 0,
        plan: tables_pb2.CutPlan | None = None,
        understood: Container[int] = (),
    ) -> None:
        self.name = name
        self.position = resume
        self.has_sent = False
        self._partition = closed_pb2.ClosedSourceBatch(partition=name).SerializeToString()
        self._source = source
        self._credit = credit
        self._write = write
        self._run = native.record_run.SourceRun(PAYLOAD_BYTES_MAX)
        self._expect(1)
        self._last_mark: int | bytes = resume
        self._mark = self._offset if source.stable_offsets else source.positions.encode
        self._stored_identity = log_identity(resume)
        self._logs: LogTracker | None = None
        self._resumed_at = -1
        self._last_sent_at = self._last_event_at = 0.0
        self._linger: asyncio.TimerHandle | None = None
        self._ready = asyncio.Event()
        self._room = asyncio.Event()
        self._tables = TableQueue(source, self._run, self._sent_some, table_output, plan, resume)
        self._exhausted = False
        self._understood = understood
        keeps_records = source_pb2.SOURCE_FEATURE_OVERSIZE_RECORD in understood
        self._placeholders = Placeholders(source, name, self._run, keeps_records=keeps_records)
        self._advanced_to: bytes | None = None
        """The opaque position of an unsent `Advance`. It applies while it is `_last_mark`."""
        self._backlog: int | None = None
        self._sent_backlog: int | None = None
        self._limits = WatermarkLimits()
        self._lag_write: asyncio.Future[Any] | None = None
        self._writing = False
        self._stopping = False
        self._interrupted = False
        self._tasks: tuple[asyncio.Task[None], ...] = ()
        self._final: source_pb2.ReadResponse | None = None

    async def run(self, context: Context) -> None:
        """Read and send until the partition ends, then report how it ended."""
        if self._stopping:
            return
        reader = asyncio.create_task(self._read(context))
        sender = asyncio.create_task(self._send())
        self._tasks = (reader, sender)
        try:
            await asyncio.wait(self._tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in self._tasks:
                if task.done() and not task.cancelled():
                    task.result()
            if self._final is not None and not self._stopping:
                await self._write(self._final.SerializeToString())
        finally:
            self._interrupted = True
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            if self._linger is not None:
                self._linger.cancel()
            if self._lag_write is not None:
                self._lag_write.cancel()

    def stop(self) -> None:
        """Make `run` end soon: stop reading, and drop records that are not being sent yet."""
        self._stopping = self._interrupted = True
        if self._tasks:
            reader, sender = self._tasks
            reader.cancel()
            if not self._writing:
                sender.cancel()

    def finish(self) -> None:
        """Make `run` end soon: stop reading, but send the records that were yielded."""
        if not self._tasks:
            self._stopping = True
            return
        reader, _ = self._tasks
        self._interrupted = True
        reader.add_done_callback(lambda _: self._read_out())
        reader.cancel()

    def _read_out(self) -> None:
        self._exhausted = True
        self._ready.set()

    async def _read(self, context: Context) -> None:
        in_source.set(True)  # This applies only to this task.
        lag_listener.set(self._note_lag)
        try:
            await self._read_on(context)
            while not (self._source.bounded or self._stopping):
                await asyncio.sleep(REOPEN_AFTER_S)
                await self._read_on(context)
            if self._stopping:
                return
            self._tables.cutter.end()
            self._final = source_pb2.ReadResponse(finished=source_pb2.Finished(partition=self.name))
        except handler_errors(self._interrupted) as error:
            self._final = self._failed(error)
        self._read_out()

    async def _read_on(self, context: Context) -> None:
        """Run a generator from after the last record until it returns."""
        run, stable = self._run, self._source.stable_offsets
        has_columns = bool(self._source.key or self._source.event_time)
        is_direct = stable and not (has_columns or self._tables.cutter.expects_tables)
        position = self._after(run.last if run.last >= 0 else self._last_mark)
        resume = self._source.positions.decode(position) if position else None
        if stable and isinstance(resume, int):
            resume = self._resume_offset(resume)
        share = LoopShare(self._source, run)
        async with aclosing(self._source.open(self.name, resume, context)) as generator:
            async for yielded in generator:
                item = yielded
                kind = type(item[0]) if type(item) is tuple and len(item) == 2 else None
                if kind is dict and not has_columns:
                    item = (with_payload(item[0]), item[1])  # type: ignore[index]
                if not is_direct:
                    taken = NOT_TAKEN
                else:
                    taken = take_record(run, item) if kind is Record else run.take(item)
                if taken == TAKEN:
                    continue
                if taken == NOT_TAKEN and not self._take(item):
                    await self._take_other(item)
                    is_direct = stable and not (has_columns or self._tables.cutter.expects_tables)
                if run.count == 1:
                    self._wake_sender()
                if share.due():
                    self._ready.set()
                    await share.give()
                while run.full and not self._stopping:
                    await self._sent_some()
                if self._stopping:
                    return

    async def _sent_some(self) -> None:
        """Wake the sender, and wait until it has taken a batch."""
        self._ready.set()
        self._room.clear()
        await self._room.wait()

    async def _take_other(self, item: Any) -> None:
        """Handle a yielded item that is not a single record."""
        match item:
            case Advance(position):
                self._advance(position)
            case Backlog(records):
                self._note_backlog(records)
            case ReplicationLag():
                self._note_lag(item)
            case WatermarkLimit():
                if source_pb2.SOURCE_FEATURE_WATERMARK_LIMIT in self._understood:
                    self._limits.add(item)
            case (Unreadable() as unreadable, position):
                await self._take_unreadable(unreadable, position)
            case (Advance() | Backlog() | ReplicationLag() as event, _):
                raise TypeError(f"yield {type(event).__name__}(...) alone, without a position")
            case (value, position):
                await self._take_table(value, position)

    def _advance(self, position: object) -> None:
        if self._source.stable_offsets:
            self._advance_offset(position)
        elif (mark := self._source.positions.encode(position)) != self._last_mark:
            self._last_mark = mark
            if source_pb2.SOURCE_FEATURE_PROGRESS_POSITION in self._understood:
                self._advanced_to = mark
                self._wake_idle_sender()

    def _advance_offset(self, position: object) -> None:
        offset = checked_offset(position)
        reached = max(self._run.last + 1, self._resumed_at)
        if offset < reached:
            raise ValueError(
                f"Advance({offset}) would move the position back from {reached}; with "
                "stable_offsets it takes the next offset to read"
            )
        if offset > reached and self._tables.cutter.allows_gap(offset):
            logs = self._tracker()
            self._run.last = offset - 1
            logs.skip(Progress(offset, logs.identity_at(position, self._stored_identity)))
            self._wake_idle_sender()

    def _note_backlog(self, records: object) -> None:
        if not isinstance(records, Integral):
            raise TypeError(f"Backlog takes a number of records, not {depicted(records)}")
        if source_pb2.SOURCE_FEATURE_BACKLOG in self._understood:
            # An estimate can be negative, for example if it uses a cached end offset.
            self._backlog = min(max(int(records), 0), _BACKLOG_MAX)
            self._wake_idle_sender()

    def _note_lag(self, lag: ReplicationLag) -> None:
        """Bypass the sender, which may wait for credit. Drop a report while another is unsent."""
        is_free = not self._interrupted and (self._lag_write is None or self._lag_write.done())
        if is_free and source_pb2.SOURCE_FEATURE_BACKLOG in self._understood:
            figures = source_pb2.ReplicationLag(
                seconds=lag.seconds and max(lag.seconds, 0),
                unread_bytes=lag.unread_bytes and max(lag.unread_bytes, 0),
                retained_bytes=lag.retained_bytes and max(lag.retained_bytes, 0),
                activity=lag.activity,
                warning=lag.warning,
            )
            backlog = source_pb2.SourceBacklog(partition=self.name, replication=figures)
            message = source_pb2.ReadResponse(backlog=backlog).SerializeToString()
            self._lag_write = asyncio.ensure_future(self._write(message))
            # The sender notices a broken stream.
            self._lag_write.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _take_unreadable(self, unreadable: Unreadable, position: object) -> None:
        record = self._placeholders.record_of(unreadable, position)
        while not self._placeholders.has_room_for(record):
            await self._sent_some()
        mark = self._last_mark = self._mark(position)
        if self._tables.cutter.expects_tables:
            self._tables.cutter.record(self._run.last)
        data = unreadable.data.value if isinstance(unreadable.data, Record) else unreadable.data
        excerpt = data[:_EXCERPT_BYTES].decode(errors="replace")
        reason = str(unreadable.reason) or "the source cannot parse this input"
        self._placeholders.add(position, reason, excerpt, record)
        self._run.marks.append(mark)

    async def _take_table(self, value: object, position: object) -> None:
        if type(position) is LogOffset:
            self._tracker().follow(position)
        await self._tables.put(value, position, self._placeholders)
        self._ready.set()

    def _resume_offset(self, offset: int) -> int:
        """Return `resume`, with its log if the source may have one."""
        self._resumed_at = offset
        has_log = self._logs is not None and self._logs.has_log
        if not (has_log or self._stored_identity or self._source.offsets_have_gaps):
            return offset
        return self._tracker().resume(offset, self._stored_identity)

    def _tracker(self) -> LogTracker:
        if self._logs is None:
            self._logs = LogTracker(self._skip)
        return self._logs

    def _skip(self, start: int, end: Progress) -> None:
        """Move the position over a gap, unless the generator may still hold earlier records."""
        run = self._run
        if (
            start == (run.last + 1 if run.last >= 0 else self._resumed_at)
            and end.offset >= start > 0
            and not self._tables.cutter.expects_tables
        ):
            run.last = end.offset - 1
            self._tracker().skip(end)
            self._ready.set()

    def _take(self, item: object) -> bool:
        """Add a single record to the run. Return False if the item is a table or an event."""
        if not isinstance(item, tuple) or len(item) != 2:
            if isinstance(item, Advance | Backlog | ReplicationLag | WatermarkLimit):
                return False
            raise TypeError(f"a source must yield (value, position) pairs, not {depicted(item)}")
        value, position = item
        is_encoded = type(value) is Record and type(value.value) is bytes
        if not is_encoded and (type(value) in _EVENTS or holds_table(value)):
            return False
        run, source = self._run, self._source
        mark = self._last_mark = self._mark(position)
        if self._tables.cutter.expects_tables:
            self._tables.cutter.record(run.last)
        count, size = run.count, run.size
        try:
            if source.key or source.event_time:
                value = with_row_fields(value, source)
            if isinstance(value, Record):
                added = run.add(encode(value.value), other_fields(value))
            else:
                added = run.add(encode(value), b"")
            if added > RECORD_BYTES_MAX:
                run.cut_back(count, size)
                self._placeholders.add_too_large(value, position, added)
        except CodecError as error:
            self._placeholders.add(position, kind_of(error)[1], depicted(value))
        run.marks.append(mark)
        return True

    def _offset(self, position: object) -> int:
        offset = checked_offset(int(position) if type(position) is LogOffset else position)
        if offset <= self._run.last:
            raise ValueError(
                f"offset {offset} after {self._run.last}: offsets must increase within a partition"
            )
        self._run.last = offset
        if type(position) is LogOffset:
            (self._logs or self._tracker()).follow(position)
        return offset

    def _wake_idle_sender(self) -> None:
        """Have an event sent, at most once per linger time. A waiting record has done so."""
        loop = asyncio.get_running_loop()
        if not self._run.count and (self._linger is None or self._linger.when() <= loop.time()):
            self._linger = loop.call_at(self._last_event_at + LINGER_S, self._ready.set)

    def _wake_sender(self) -> None:
        loop = asyncio.get_running_loop()
        due = self._last_sent_at + LINGER_S
        if loop.time() >= due:
            self._ready.set()
        else:
            self._linger = loop.call_at(due, self._ready.set)

    def _expect(self, times: int) -> None:
        """Set the size of a full batch to `times` the base size."""
        self._batch_times = times
        self._run.count_full = times * FRAME_RECORDS_MAX
        self._run.size_full = times * FRAME_BYTES_TARGET

    async def _send(self) -> None:
        run = self._run
        while not self._stopping and not (self._exhausted and self._has_sent_all()):
            await self._ready.wait()
            self._ready.clear()
            while (run.count or self._tables.cut) and not self._stopping:
                if self._backlog != self._sent_backlog and not await self._send_backlog():
                    return
                if self._tables.cut:
                    await self._credit.available()
                    parts, rest, size = self._tables.take()
                    self._credit.spend(len(rest.offsets), size)
                    batch = self._message(parts, rest)
                    await self._send_batch(batch, rest.first_offset, rest.offsets[-1])
                    continue
                self._adapt()
                credit = await self._credit.available()
                room = max(FRAME_BYTES_MAX - self._placeholders.size, 0)
                parts, marks, size = run.cut(credit, room)
                batch, kept = self._batch(parts, marks)
                self._credit.spend(len(marks), size + kept)
                await self._send_batch(batch, marks[0], marks[-1])
            if not self._stopping:
                await self._send_progress()
            if self._backlog != self._sent_backlog and not self._stopping:
                await self._send_backlog()

    async def _send_progress(self) -> None:
        """Send the position after a gap or an `Advance`. Every record must have been sent."""
        if self._logs and (gap_end := self._logs.take_gap()):
            await self._send_event(self._progress(gap_end))
        elif (position := self._advanced_to) is self._last_mark:
            self._advanced_to = None
            progress = source_pb2.LogProgress(partition=self.name, position=position)
            await self._send_event(source_pb2.ReadResponse(progress=progress).SerializeToString())
            self.position, self.has_sent = position, True
            _troubles.get(self._source, {}).pop(self.name, None)

    async def _send_backlog(self) -> bool:
        """Send the backlog. Return False if the partition was stopped in the meantime."""
        self._sent_backlog = self._backlog
        backlog = source_pb2.SourceBacklog(partition=self.name, records=self._backlog or 0)
        await self._send_event(source_pb2.ReadResponse(backlog=backlog).SerializeToString())
        return not self._stopping

    async def _send_event(self, message: bytes) -> None:
        self._writing = True
        await self._write(message)
        self._writing = False
        self._last_event_at = asyncio.get_running_loop().time()

    async def _send_batch(self, batch: bytes, first: Any, last: Any) -> None:
        """Send a serialized batch, given the marks of its first and last rows."""
        if not self.has_sent:
            _troubles.get(self._source, {}).pop(self.name, None)
            self._compare_with_resume(first)
        self._room.set()
        self._writing = True
        if self._logs and (identity := self._logs.new_identity(last)) is not None:
            await self._write(self._progress(Progress(0, identity)))
        if (limit := self._limits.change_for(first, last)) is not None:
            progress = source_pb2.LogProgress(partition=self.name, watermark_limit_us=limit)
            await self._write(source_pb2.ReadResponse(progress=progress).SerializeToString())
        await self._write(batch)
        self._writing = False
        self.position = self._after(last)
        self.has_sent = True
        self._last_sent_at = asyncio.get_running_loop().time()

    def _has_sent_all(self) -> bool:
        return not (
            self._run.count
            or self._tables.cut
            or (self._logs is not None and self._logs.gap_end is not None)
            or self._advanced_to is self._last_mark
            or self._backlog != self._sent_backlog
        )

    def _progress(self, progress: Progress) -> bytes:
        message = source_pb2.LogProgress(
            partition=self.name, log_identity=progress.identity, next_offset=progress.offset
        )
        return source_pb2.ReadResponse(progress=message).SerializeToString()

    def _compare_with_resume(self, first: int | bytes) -> None:
        """Warn if records seem to carry the next record's offset, which loses one per restart."""
        has_gaps = self._source.offsets_have_gaps or self._logs is not None
        if not (self._source.stable_offsets and self.position) or has_gaps:
            return
        resume = self._source.positions.decode(self.position)
        if isinstance(resume, int) and first == resume + 1:
            _log.warning(
                "source %s, partition %s: resumed at offset %d, but the first record has offset "
                "%d. If a record %d exists, it was lost: with stable_offsets, a record's "
                "position must be its own offset, not that of the next record",
                *(self._source.name, self.name, resume, first, resume),
            )

    def _adapt(self) -> None:
        """Choose the size of the next batch while this one is being sent."""
        took_s = asyncio.get_running_loop().time() - self._last_sent_at
        quick = self._run.full and took_s < QUICK_S
        # A batch that must wait for credit anyway can grow without adding latency.
        grows = quick or (self.has_sent and 0 < self._credit.place_in_line <= WAITING_MAX)
        self._expect(min(2 * self._batch_times, BATCH_TIMES_MAX) if grows else 1)

    def _batch(self, parts: list[Any], marks: list[Any]) -> tuple[bytes, int]:
        """Return a serialized batch, and the size of the records in its placeholders.

        See `SourceRun` for the meaning of `parts` and `marks`.
        """
        rest, kept = closed_pb2.ClosedSourceBatch(), 0
        if self._run.unsent:
            sent: list[bytes] = []
            of_sent: list[Any] = []
            for head, body, mark in zip(parts[::2], parts[1::2], marks, strict=True):
                if head:
                    sent += (head, body)
                    of_sent.append(mark)
                else:
                    self._placeholders.remove(body)
                    kept += len(body.record)
                    body.before = len(of_sent)
                    rest.oversize.append(body)
            parts, marks = sent, of_sent
        (rest.offsets if self._source.stable_offsets else rest.positions).extend(marks)
        return self._message(parts, rest), kept

    def _message(self, parts: list[Any], rest: closed_pb2.ClosedSourceBatch) -> bytes:
        batch = b"".join([self._partition, *parts, rest.SerializeToString()])
        return b"".join((b"\x0a", varint(len(batch)), batch))

    def _after(self, mark: int | bytes) -> bytes:
        return mark if isinstance(mark, bytes) else self._source.positions.encode(mark)

    def _failed(self, error: BaseException) -> source_pb2.ReadResponse:
        kind, reason, after = kind_of(error)
        said = isinstance(meant(error), Outcome)  # A deliberate outcome needs no stack trace.
        told = _troubles.setdefault(self._source, {})
        _log.log(
            logging.DEBUG if told.get(self.name) == reason else logging.ERROR,
            "source %s, partition %s: %s",
            *(self._source.name, self.name, reason),
            exc_info=None if said else error,
        )
        told[self.name] = reason
        return failure_of(self.name, kind, reason, after)


def failure_of(
    partition: str, kind: record_pb2.FailureKind.ValueType, reason: str, after: float | None
) -> source_pb2.ReadResponse:
    """Return the message that ends a partition with a failure."""
    failure = source_pb2.SourceFailure(partition=partition, kind=kind, reason=reason)
    if after is not None:
        failure.retry_after.FromTimedelta(timedelta(seconds=after))
    return source_pb2.ReadResponse(failure=failure)
