"""`Source.Read` streams to local sources, driven by credit and partition requests.

The engine numbers the streams and decides what to open, revoke and grant. Here each stream is a
task with a bounded outgoing queue and a reader that converts responses to events. A full queue
fails the stream. Only the latest `Ended` request of each partition is queued, and requests made
before the stream is open wait in the queue. Unless the engine closed it, a stream ends with exactly
one `SourceFailed`, after which the engine opens a new one.

Records are not decoded: a batch's body is passed on unchanged. A contract violation, such as
positions that do not match the records or offsets that do not increase, fails the stream, because
later batches could not be trusted either.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Container

import grpc
import grpc.aio
from opentelemetry.trace import SpanKind

from conveyor_sdk.carrier import (
    OFFSET_MAX,
    MalformedMessage,
    SourceAnswer,
    SourceRecords,
    split_read_response,
)
from conveyor_sdk.carrier.exchange import READ_METHOD, SHORT_BYTES, source_answer_of
from conveyor_sdk.carrier.requests import plain_batch
from conveyor_sdk.positions.log_offsets import LOG_MARKER
from conveyor_sdk.positions.position import log_identity
from conveyor_sdk.wire import info_pb2, record_pb2, source_pb2
from conveyor_sdk.wire.carrier_pb2 import Exchange
from conveyor_sidecar.core.effects import OpenSource
from conveyor_sidecar.core.events import (
    Event,
    FailureKind,
    SourceBacklog,
    SourceBatchRead,
    SourceFailed,
    SourceFinished,
    SourceOpened,
    SourcePartitionFailed,
    SourceRevoked,
    SourceSkipped,
)
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.cpu_demand import CpuDemand
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.client_pool import ClientPool, NotPinnedError
from conveyor_sidecar.routing.routing_table import LocalService, RoutingTable, StageFacts
from conveyor_sidecar.routing.services.call_failures import Status
from conveyor_sidecar.routing.services.event_times import event_time_us, limited, now_us
from conveyor_sidecar.routing.services.gathered_batches import CheckedBatch, GatheredBatches
from conveyor_sidecar.routing.services.missing_method import lacks_method
from conveyor_sidecar.routing.services.replication_reports import replication_report
from conveyor_sidecar.routing.services.secrets import (
    SecretMissing,
    service_config,
    without_secrets,
)
from conveyor_sidecar.routing.services.service_connection import ServiceConnection, status_error
from conveyor_sidecar.routing.services.service_connections import ServiceConnections, describe
from conveyor_sidecar.routing.services.service_responses import (
    FAILURE_KINDS,
    check_progress,
    offsets_column,
    source_position,
    tombstones,
)
from conveyor_sidecar.routing.services.token_rejections import refusal_reason
from conveyor_sidecar.routing.stream_clients import read_all
from conveyor_sidecar.routing.table_outputs import TABLE_OUTPUTS
from conveyor_sidecar.tracing import batch_span, is_traced, traceparent_of

logger = logging.getLogger(__name__)

_QUEUE_MAX = 65_536
"""Exceeds the number of a source's partitions, which may all be opened at once."""
_CONNECT_TIMEOUT_S = 5.0
_RETRY_AFTER_MS_MAX = 3_600_000
_BACKLOG_MAX = 2**44
"""Keeps the sum over all partitions within 64 bits."""
UNDERSTOOD = (
    source_pb2.SOURCE_FEATURE_PROGRESS_POSITION,
    source_pb2.SOURCE_FEATURE_BACKLOG,
    source_pb2.SOURCE_FEATURE_OVERSIZE_RECORD,
    source_pb2.SOURCE_FEATURE_WATERMARK_LIMIT,
)

Post = Callable[[Event], None]
Withdraw = Callable[[str, str], None]
KeyHashes = Callable[[str, str, bytes], bytes]


class SourceStreams:
    """All source streams of this sidecar."""

    def __init__(
        self,
        pool: ClientPool,
        table: RoutingTable,
        post: Post,
        *,
        sidecar_id: str,
        withdraw: Withdraw,
        key_hashes: KeyHashes,
        lines: ServiceConnections,
        on_over: Callable[[str], None],
        demand: CpuDemand,
    ) -> None:
        self._pool = pool
        self._on_over = on_over
        self._demand = demand
        self._lines = lines
        self._table = table
        self._post = post
        self._sidecar_id = sidecar_id
        self._withdraw = withdraw
        self._key_hashes = key_hashes
        self._streams: dict[tuple[InstanceKey, int], _Stream] = {}
        self._ending: set[asyncio.Task[None]] = set()

    def open(self, effect: OpenSource) -> None:
        """Start connecting; `SourceOpened` or `SourceFailed` follows."""
        stream = _Stream(effect, self)
        self._streams[effect.source, effect.stream] = stream
        stream.task = asyncio.create_task(
            stream.run(), name=f"source {effect.source.stage} {effect.stream}"
        )

    def send(self, source: InstanceKey, stream: int, request: source_pb2.ReadRequest) -> None:
        """Queue a request on a stream. Does nothing if the stream has ended."""
        entry = self._streams.get((source, stream))
        if entry is not None:
            entry.put(request)

    def close_source(self, source: InstanceKey, stream: int) -> None:
        """Close a stream; no event follows."""
        entry = self._streams.pop((source, stream), None)
        if entry is not None and entry.task is not None:
            self._cancel(entry.task)

    def forget_secrets(self, stages: Container[tuple[str, str]]) -> None:
        """Fail the streams of these stages, so that they reopen with the current secrets."""
        for stream in list(self._streams.values()):
            source = stream.effect.source
            if (source.pipeline, source.stage) in stages:
                self._over(stream.effect, "a secret of the source has changed")
                if stream.task is not None:
                    self._cancel(stream.task)

    async def close(self) -> None:
        """Close all streams and wait for their tasks to finish."""
        for source, number in list(self._streams):
            self.close_source(source, number)
        if self._ending:
            await asyncio.wait(self._ending)

    @property
    def open_streams(self) -> int:
        """The number of streams that are open or being opened."""
        return len(self._streams)

    def is_read(self, service_id: str) -> bool:
        """Whether a service has an open stream."""
        return any(stream.effect.service_id == service_id for stream in self._streams.values())

    def _cancel(self, task: asyncio.Task[None]) -> None:
        task.cancel()
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)

    def _over(self, effect: OpenSource, reason: str) -> None:
        """Report the end of a stream that the engine has not closed."""
        if self._streams.pop((effect.source, effect.stream), None) is not None:
            self._on_over(effect.service_id)
            reason = without_secrets(reason, effect.config)
            self._post(SourceFailed(effect.source, effect.stream, reason))


def _separate_log_identity(request: source_pb2.ReadRequest) -> None:
    """Reduce a position to its offset, which is all that older sources accept."""
    if request.open.committed.startswith(LOG_MARKER, 8):
        request.open.committed = request.open.committed[:8]
    if request.open.resume.startswith(LOG_MARKER, 8):
        request.open.log_identity = log_identity(request.open.resume)
        request.open.resume = request.open.resume[:8]
    elif request.ended.position.startswith(LOG_MARKER, 8):
        request.ended.position = request.ended.position[:8]


class _Stream:
    """One stream between a source instance and its service."""

    def __init__(self, effect: OpenSource, owner: SourceStreams) -> None:
        self.effect = effect
        self.task: asyncio.Task[None] | None = None
        self._owner = owner
        self._queue: deque[source_pb2.ReadRequest] = deque()
        self._ended: OrderedDict[str, source_pb2.ReadRequest] = OrderedDict()
        self._wake = asyncio.Event()
        self._opened = False
        self._answered = False
        facts = self._facts()
        self._stable = facts is not None and facts.stable_offsets
        self._gathered = GatheredBatches(self._deliver)
        self._logs: dict[str, bytes] = {}
        self._limits_us: dict[str, int] = {}
        """The suffix that follows the offset in each partition's positions."""

    def put(self, request: source_pb2.ReadRequest) -> None:
        if self._stable:
            _separate_log_identity(request)
        if request.HasField("ended"):
            self._ended[request.ended.partition] = request
            self._wake.set()
            return
        if len(self._queue) >= _QUEUE_MAX:
            self._owner._over(self.effect, "the source has stopped reading its requests")
            if self.task is not None:
                self._owner._cancel(self.task)
            return
        if request.HasField("open") and (ended := self._ended.pop(request.open.partition, None)):
            self._queue.append(ended)  # After a seek it must not follow the new position.
        last = self._queue[-1] if self._queue else None
        if request.HasField("credit") and last is not None and last.HasField("credit"):
            self._queue.pop()  # Credit is cumulative, so the newer grant replaces it.
        self._queue.append(request)
        self._wake.set()

    async def run(self) -> None:
        effect, owner = self.effect, self._owner
        service = owner._table.routes.services.get(effect.service_id)
        if service is None:
            owner._over(effect, f"service {effect.service_id} does not run at this sidecar")
            return
        try:
            header = self._header(service)
            reason = await self._other_origin(service) or await self._carry(service, header)
        except grpc.aio.AioRpcError as error:
            status = Status.of(error)
            reason = str(status)
            if status.code is grpc.StatusCode.UNAUTHENTICATED:
                reason = refusal_reason(status, service, owner._pool.token(service.endpoint))
            if not self._answered and await self._lacks_read(service, status):
                owner._withdraw(
                    service.service_id, f"{service.name} does not implement Source.Read"
                )
        except NotPinnedError as error:
            reason = str(error)
        except SecretMissing:
            await asyncio.Event().wait()  # `forget_secrets` restarts the stream.
        except (ProtocolError, MalformedMessage) as error:
            reason = f"the source violates its contract: {error}"
            logger.warning("source %s: %s", service.name, error)
        except (asyncio.InvalidStateError, grpc.aio.UsageError) as error:
            reason = f"the stream has ended: {error}"
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            reason = "the connection was closed"
        except Exception as error:
            logger.exception("source %s failed", service.name)
            reason = f"{type(error).__name__}: {error}"
        self._gathered.flush()
        owner._over(effect, reason)

    def _facts(self) -> StageFacts | None:
        source = self.effect.source
        return self._owner._table.routes.stages.get((source.pipeline, source.stage))

    async def _other_origin(self, service: LocalService) -> str:
        """Return why the stored positions do not apply to the connected process, if they do not.

        The routing table cannot tell, because it may still describe an earlier process.
        """
        facts = self._facts()
        if facts is None or not facts.origin or service.static is not None:
            return ""
        try:
            described = await describe(self._owner._pool.channel(service.endpoint))
        except grpc.aio.AioRpcError as error:
            return f"cannot check which input the source reads: {Status.of(error)}"
        for one in described.services if described else ():
            is_own = one.name == service.name and one.kind == info_pb2.KIND_SOURCE
            if is_own and one.problem:  # It may not know its origin yet.
                return one.problem[:1_024]
            if is_own and one.origin not in {"", facts.origin}:
                return (
                    f"the source now reads {one.origin[:256]!r}, but its positions belong to "
                    f"{facts.origin!r}; restore its configuration, or run `conveyor seek`"
                )
        return ""

    async def _lacks_read(self, service: LocalService, status: Status) -> bool:
        """Return whether the stream failed because the service lacks `Source.Read`."""
        try:
            channel = self._owner._pool.channel(service.endpoint)
            request = source_pb2.ReadRequest(call=self._header(service)).SerializeToString()
            return await lacks_method(channel, READ_METHOD, request, status, stream=True)
        except (grpc.aio.AioRpcError, SecretMissing, NotPinnedError):
            return False  # The service is gone; the next stream will tell.

    def _header(self, service: LocalService) -> record_pb2.Call:
        effect, facts = self.effect, self._facts()
        routes = self._owner._table.routes
        stage, manifest_stage = routes.call_names(effect.source.pipeline, effect.source.stage)
        return record_pb2.Call(
            service=service.name,
            pipeline=effect.source.pipeline,
            stage=stage,
            manifest_stage=manifest_stage,
            assignment_term=effect.term,
            attempt=1,
            config=service_config(effect.config),
            sidecar=self._owner._sidecar_id,
            table_output=TABLE_OUTPUTS[effect.table_output],
            incarnation=facts.incarnation if facts else 0,
            seeks=facts.seeks if facts else 0,
        )

    async def _carry(self, service: LocalService, header: record_pb2.Call) -> str:
        line = self._owner._lines.line(service.endpoint)
        if line is not None:
            return await self._ride(line, header)
        channel = self._owner._pool.channel(service.endpoint)
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await channel.channel_ready()
        except TimeoutError:
            return f"cannot connect to {service.endpoint}: timed out after {_CONNECT_TIMEOUT_S} s"
        call = self._owner._pool.stream(service.endpoint, READ_METHOD)
        writer = asyncio.create_task(self._write_all(call.write, header))
        reader = asyncio.create_task(read_all(call, self._receive))
        try:
            done, _ = await asyncio.wait((writer, reader), return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if task.cancelled():
                    return "the connection was closed"
                task.result()
            return "the source ended its stream"
        finally:
            for task in (writer, reader):
                task.cancel()
            await asyncio.wait((writer, reader))
            for task in (writer, reader):
                if not task.cancelled():
                    task.exception()
            call.cancel()

    async def _ride(self, line: ServiceConnection, header: record_pb2.Call) -> str:
        """Run the stream over a line, where responses arrive indexed and need no task."""
        over: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        number = 0

        def answered(head: Exchange, payload: memoryview) -> None:
            if over.done():
                return
            try:
                if head.status:
                    raise status_error(head)
                if head.end:
                    over.set_result("the source ended its stream")
                else:
                    self._receive_indexed(head, payload)
            except (ProtocolError, MalformedMessage, grpc.aio.AioRpcError) as error:
                over.set_exception(error)

        async def write(request: bytes) -> None:
            nonlocal number
            if number:
                line.say(number, request)
            else:
                number = line.call(READ_METHOD, request, answered=answered)

        writer = asyncio.create_task(self._write_all(write, header))
        try:
            return await over
        finally:
            writer.cancel()
            await asyncio.wait((writer,))
            line.give_up(number)

    async def _write_all(
        self, write: Callable[[bytes], Awaitable[None]], header: record_pb2.Call | None
    ) -> None:
        """Send the queued requests, adding the call header to the first."""
        effect = self.effect
        while True:
            while self._queue or self._ended:
                if self._queue:
                    request = self._queue.popleft()
                else:
                    _, request = self._ended.popitem(last=False)
                if header is not None:
                    request.call.CopyFrom(header)
                    request.understands.extend(UNDERSTOOD)
                    header = None
                await write(request.SerializeToString())
            if not self._opened:
                self._opened = True
                self._owner._post(SourceOpened(effect.source, effect.stream))
                continue
            self._wake.clear()
            await self._wake.wait()

    def _receive(self, data: bytes) -> None:
        """Handle a response received over gRPC."""
        if not self._take_plain(data, bare=False):
            self._take(split_read_response(data))

    def _receive_indexed(self, head: Exchange, payload: memoryview) -> None:
        """Handle a response received over a line."""
        short = head.records_at and len(payload) <= SHORT_BYTES
        if not (short and self._take_plain(bytes(payload), bare=True)):
            self._take(source_answer_of(head, payload))

    def _take_plain(self, data: bytes, *, bare: bool) -> bool:
        """Handle a batch without optional fields quickly. Return False for anything else."""
        plain = plain_batch(data, bare=bare) if self._stable else None
        if plain is None:
            return False
        partition, body, lengths, offsets = plain
        last = int.from_bytes(offsets[-8:], "little")
        if last > OFFSET_MAX:
            return False
        self._answered = True
        checked = CheckedBatch(partition, body, lengths, (last + 1).to_bytes(8, "big"), offsets)
        self._gathered.add(checked, hold=self._owner._demand.high)
        return True

    def _take(self, answer: SourceAnswer) -> None:
        effect, post = self.effect, self._owner._post
        self._answered = True
        if answer.batch is not None:
            self._batch(answer.batch)
            return
        if (backlog := answer.backlog) is not None:
            records = min(backlog.records, _BACKLOG_MAX)
            has_lag = backlog.HasField("replication")
            lag = replication_report(backlog.replication) if has_lag else None
            post(SourceBacklog(effect.source, effect.stream, backlog.partition, records, lag))
            return
        self._gathered.flush()
        if last := answer.finished or answer.revoked or answer.failure:
            self._logs.pop(last.partition, None)
            self._limits_us.pop(last.partition, None)
        if answer.progress is not None:
            self._progress(answer.progress)
        elif answer.finished is not None:
            post(SourceFinished(effect.source, effect.stream, answer.finished.partition))
        elif answer.revoked is not None:
            post(SourceRevoked(effect.source, effect.stream, answer.revoked.partition))
        elif answer.failure is not None:
            post(self._partition_failed(answer.failure))

    def _progress(self, progress: source_pb2.LogProgress) -> None:
        effect, identity, offset = self.effect, progress.log_identity, progress.next_offset
        check_progress(progress, stable=self._stable)
        if not self._stable:
            place = effect.source, effect.stream, progress.partition
            self._owner._post(SourceSkipped(*place, None, progress.position))
            return
        if progress.HasField("watermark_limit_us"):
            self._limits_us[progress.partition] = progress.watermark_limit_us
            return
        log = self._logs[progress.partition] = LOG_MARKER + identity if identity else b""
        if offset:
            position = offset.to_bytes(8, "big") + log
            self._owner._post(
                SourceSkipped(effect.source, effect.stream, progress.partition, offset, position)
            )

    def _batch(self, batch: SourceRecords) -> None:
        if not batch.lengths and not batch.oversize:
            return
        position = source_position(batch, stable=self._stable)
        named, named_offsets = tombstones(batch, self._stable)
        checked = CheckedBatch(
            batch.partition,
            batch.body,
            batch.lengths,
            position,
            offsets_column(batch),
            named,
            named_offsets,
            batch.rows,
            batch.first_offset,
        )
        self._gathered.add(checked, hold=self._owner._demand.high)

    def _deliver(self, batch: CheckedBatch) -> None:
        pipeline, stage, _ = self.effect.source
        if not is_traced():
            self._owner._post(self._read(batch, ""))
            return
        with batch_span(
            "conveyor.read",
            "",
            SpanKind.PRODUCER,
            {
                "conveyor.pipeline": pipeline,
                "conveyor.stage": stage,
                "conveyor.partition": batch.partition,
                "conveyor.records": len(batch.lengths) // 4,
            },
        ) as span:
            event = self._read(batch, traceparent_of(span))
        self._owner._post(event)

    def _read(self, batch: CheckedBatch, traceparent: str) -> SourceBatchRead:
        effect, limit_us = self.effect, self._limits_us.get(batch.partition)
        return SourceBatchRead(
            effect.source,
            effect.stream,
            batch.partition,
            body=batch.body,
            lengths=batch.lengths,
            position=batch.position + self._logs.get(batch.partition, b""),
            offsets=batch.offsets,
            oversize=batch.oversize,
            oversize_offsets=batch.oversize_offsets,
            key_hashes=self._owner._key_hashes(effect.source[0], effect.source[1], batch.body),
            traceparent=traceparent,
            event_time_us=limited(event_time_us(batch.body, batch.lengths), limit_us),
            read_us=now_us(),
            rows=batch.rows,
            first_offset=batch.first_offset,
        )

    def _partition_failed(self, failure: source_pb2.SourceFailure) -> SourcePartitionFailed:
        after_ms = failure.retry_after.ToMilliseconds() if failure.HasField("retry_after") else 0
        return SourcePartitionFailed(
            self.effect.source,
            self.effect.stream,
            failure.partition,
            FAILURE_KINDS.get(failure.kind, FailureKind.RETRY),
            without_secrets(failure.reason[:1_024], self.effect.config),
            max(0, min(after_ms, _RETRY_AFTER_MS_MAX)),
        )
