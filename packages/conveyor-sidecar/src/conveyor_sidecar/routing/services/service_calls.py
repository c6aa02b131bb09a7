"""Calls `Process` and `Write` on local services without decoding the records.

A request is spliced together from the call's header, the unchanged frame body and the record IDs. A
response is split into spans, and its records are only checked for validity. The engine limits the
calls in flight and decides when to cancel one; here every call that is not cancelled produces
exactly one event.

Over the stream transport (a "line", `service_connections.py`) a call is a message and its response.
It needs no task, and the response includes its index. An established gRPC stream
(`call_streams.py`) works the same way, without the index. Every other gRPC call is a task with its
own deadline.

`call_failures.py` classifies the status of a failed call.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
from opentelemetry.trace import INVALID_SPAN, Span, SpanKind

from conveyor_registry.model import ServiceKind
from conveyor_sdk.carrier import (
    MalformedMessage,
    TransformAnswer,
    encode_call,
    split_transform_response,
)
from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter
from conveyor_sdk.carrier.exchange import (
    PROCESS_METHOD,
    SHORT_BYTES,
    WRITE_METHOD,
    index_of,
    transform_answer_of,
)
from conveyor_sdk.carrier.requests import plain_outputs, request_parts
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.carrier_pb2 import Exchange
from conveyor_sidecar.core.acked_marks import ended_marks
from conveyor_sidecar.core.effects import CallService, CancelCall
from conveyor_sidecar.core.events import (
    BadRow,
    CallFailed,
    CallFailureKind,
    CallFinished,
    Event,
    Failure,
    FailureKind,
    Outputs,
)
from conveyor_sidecar.core.redrive_ids import call_progress, service_frame
from conveyor_sidecar.core.stage.call_pace import late_reason
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.client_pool import ClientPool, NotPinnedError
from conveyor_sidecar.routing.routing_table import LocalService, RoutingTable
from conveyor_sidecar.routing.services.busy_periods import BusyPeriods
from conveyor_sidecar.routing.services.call_failures import Status, kind_of, may_be_lost
from conveyor_sidecar.routing.services.call_streams import CallStream, CallStreams
from conveyor_sidecar.routing.services.last_errors import LastErrors
from conveyor_sidecar.routing.services.lookups import FIND_METHOD, Lookups
from conveyor_sidecar.routing.services.missing_method import lacks_method
from conveyor_sidecar.routing.services.secrets import (
    SecretMissing,
    service_config,
    without_secrets,
)
from conveyor_sidecar.routing.services.service_connection import ConnectionLost, ServiceConnection
from conveyor_sidecar.routing.services.service_connections import ServiceConnections
from conveyor_sidecar.routing.services.service_responses import sink_answer, transform_answer
from conveyor_sidecar.routing.services.token_rejections import TokenRejections, refusal_reason
from conveyor_sidecar.routing.table_outputs import TABLE_OUTPUTS
from conveyor_sidecar.tracing import (
    batch_span,
    begin_batch_span,
    is_traced,
    mark_failed,
    traceparent_of,
)

logger = logging.getLogger(__name__)

_SPAN_NAMES = {
    ServiceKind.TRANSFORM: "conveyor.process",
    ServiceKind.SINK: "conveyor.write",
    ServiceKind.LOOKUP: "conveyor.find",
}
_METHODS = {
    ServiceKind.TRANSFORM: PROCESS_METHOD,
    ServiceKind.SINK: WRITE_METHOD,
    ServiceKind.LOOKUP: FIND_METHOD,
}
_CALLS_CACHED_MAX = 1_024
_CLOCK_GRAIN_S = 0.01

Post = Callable[[Event], None]
Withdraw = Callable[[str, str], None]


@dataclass(frozen=True, slots=True)
class _CallStart:
    """When a call started, and whether its service was connected then."""

    at_s: float
    connected: bool


class ServiceCalls:
    """The calls in flight.

    Attributes:
        errors: The latest failure of each stage.
        on_result: Observes each completed call, after secrets are redacted. Must not raise.
    """

    def __init__(
        self,
        pool: ClientPool,
        table: RoutingTable,
        post: Post,
        *,
        sidecar_id: str,
        withdraw: Withdraw,
        lines: ServiceConnections,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._pool = pool
        self._lines = lines
        self._on_lines: dict[int, tuple[ServiceConnection, int, Span, InstanceKey]] = {}
        self._on_streams: dict[int, tuple[CallStream, InstanceKey]] = {}
        self._table = table
        self._post = post
        self._sidecar_id = sidecar_id
        self._withdraw = withdraw
        self._lookups = Lookups()
        self._streams = CallStreams(pool)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self.errors = LastErrors()
        self.on_result: Callable[[CallService, CallFinished | CallFailed], None] | None = None
        self._busy = BusyPeriods()
        self._refused = TokenRejections(pool)
        self._headers: dict[tuple[object, ...], tuple[Mapping[str, str], int | None, bytes]] = {}

    def start(self, effect: CallService) -> None:
        """Start a call; `CallFinished` or `CallFailed` follows."""
        try:
            self._start(effect)
        except SecretMissing as error:
            self._lacks_secret(effect, error)

    def _start(self, effect: CallService) -> None:
        service = self._table.routes.services.get(effect.service_id)
        if service is not None and service.kind is not ServiceKind.LOOKUP:
            line = self._lines.line(service.endpoint)
            if line is not None:
                self._start_on(line, effect, service)
                return
            if effect.attempt == 1 and self._start_on_stream(effect, service):
                return
        self._task(effect, self._run(effect))

    def cancel(self, effect: CancelCall) -> None:
        """Cancel a call; no event follows."""
        call_id = effect.call_id
        task = self._tasks.get(call_id)
        if task is not None:
            task.cancel()
        elif call_id in self._on_lines:
            line, number, span, instance = self._on_lines.pop(call_id)
            line.give_up(number)
            if effect.reason:
                self.errors.note(instance.pipeline, instance.stage, effect.reason)
            mark_failed(span, effect.reason or "cancelled")
            span.end()
        elif call_id in self._on_streams:
            stream, instance = self._on_streams.pop(call_id)
            stream.give_up(call_id)
            if effect.reason:
                self.errors.note(instance.pipeline, instance.stage, effect.reason)

    def update(self) -> None:
        """Drop cached data that came from a previous routing table."""
        self._headers.clear()
        self._lookups.cache.keep_only(
            {
                InstanceKey(pipeline.name, instance.stage, instance.index)
                for pipeline in self._table.routes.table.pipelines.values()
                for instance in pipeline.instances
                if instance.sidecar_id == self._sidecar_id
            }
        )

    def forget_secrets(self) -> None:
        """Drop cached call headers, so that the next calls use the current secrets."""
        self._headers.clear()

    def finish_streams(self, endpoint: str) -> None:
        """Close the shared call streams to a process that accepts no new work."""
        self._streams.finish(endpoint)

    async def close(self) -> None:
        """Cancel all calls and wait for them to finish."""
        self._on_streams.clear()
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        await self._streams.close()

    @property
    def cached_bytes(self) -> int:
        """The memory used by cached lookup results."""
        return self._lookups.cache.bytes

    def _task(self, effect: CallService, running: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(running, name=f"call {effect.call_id}")
        self._tasks[effect.call_id] = task
        task.add_done_callback(lambda _: self._tasks.pop(effect.call_id, None))

    async def _run(
        self, effect: CallService, since: _CallStart | None = None, broke: Exception | None = None
    ) -> None:
        """Make a call. If its stream failed with `broke`, `since` is its original start."""
        service = self._table.routes.services.get(effect.service_id)
        if service is None:
            reason = f"service {effect.service_id} does not run at this sidecar"
            self._post(CallFailed(effect.call_id, CallFailureKind.UNREACHABLE, reason))
            return
        began = since or _CallStart(self._loop.time(), self._pool.connected(service.endpoint))
        with batch_span(*_span_of(effect, service)) as span:
            event: CallFinished | CallFailed
            try:
                event = await self._call(effect, service, traceparent_of(span), began, broke)
            except grpc.aio.AioRpcError as error:
                event = await self._failed(effect, service, error, began)
            except asyncio.CancelledError:
                if _is_cancelled():
                    raise
                # The channel was closed during the call, which counts as a lost service.
                reason = "the connection was closed"
                event = CallFailed(effect.call_id, CallFailureKind.LOST, reason)
            except SecretMissing as error:
                self._lacks_secret(effect, error)
                return
            except NotPinnedError as error:
                event = CallFailed(effect.call_id, CallFailureKind.UNREACHABLE, str(error))
            except (ProtocolError, MalformedMessage) as error:
                event = CallFailed(effect.call_id, CallFailureKind.GARBAGE, str(error))
            except Exception as error:
                logger.exception("a call to service %s failed unexpectedly", service.name)
                reason = f"{type(error).__name__}: {error}"
                event = CallFailed(effect.call_id, CallFailureKind.ERROR, reason)
            self._note(effect, event, span)
        self._post(event)

    def _lacks_secret(self, effect: CallService, error: SecretMissing) -> None:
        """Fail a call that lacks a secret. `Secrets.problems` reports it, not `errors`."""
        self._post(CallFailed(effect.call_id, CallFailureKind.UNREACHABLE, str(error)))

    def _start_on_stream(self, effect: CallService, service: LocalService) -> bool:
        """Start a call on its service's shared stream. Return False if that is not possible.

        Traced calls cannot use it, because a stream has no per-call metadata.
        """
        if is_traced(effect.frame.traceparent):
            return False
        sink = service.kind is ServiceKind.SINK
        path = WRITE_METHOD if sink else PROCESS_METHOD
        stream = self._streams.standing(service.endpoint, path)
        if stream is None:
            return False
        call_id = effect.call_id
        began = _CallStart(self._loop.time(), connected=True)

        def ended(result: bytes | Exception) -> None:
            if self._on_streams.pop(call_id, None) is None:
                return  # The sidecar is shutting down.
            if isinstance(result, Exception):
                self._task(effect, self._run(effect, began, result))
                return
            event: CallFinished | CallFailed
            try:
                event = self._answered(effect, result, sink, "")
            except (ProtocolError, MalformedMessage) as error:
                event = CallFailed(call_id, CallFailureKind.GARBAGE, str(error))
            self._end(effect, event, INVALID_SPAN)

        request = self._request(effect, service, service_frame(effect).lineage())
        self._on_streams[call_id] = stream, effect.instance
        stream.begin(call_id, request, ended)
        return True

    def _end(self, effect: CallService, event: CallFinished | CallFailed, span: Span) -> None:
        """Complete a call without a task, posting first unless it needs redaction or tracing."""
        if span is INVALID_SPAN and isinstance(event, CallFinished) and not event.failures:
            self._post(event)
            self._note(effect, event, span)
        else:
            self._note(effect, event, span)
            span.end()
            self._post(event)

    def _note(self, effect: CallService, event: CallFinished | CallFailed, span: Span) -> None:
        """Record a stage's latest failure, and redact secrets from the service's messages."""
        place = effect.instance.pipeline, effect.instance.stage
        said = self._busy.note(*place, event)
        if isinstance(event, CallFailed):
            _hide_secrets(event, effect.config)
            mark_failed(span, event.reason)
            self.errors.note(*place, said + event.reason)
        elif event.failures:
            for failure in event.failures:
                _hide_secrets(failure, effect.config)
                for row in failure.rows:
                    _hide_secrets(row, effect.config)
            # A record that the service did not start was only blocked by the one that failed.
            begun = (one for one in event.failures if one.kind is not FailureKind.NOT_BEGUN)
            cause = next(begun, None)
            if cause is not None or not self.errors.has(*place):
                shown = cause or event.failures[0]
                self.errors.note(*place, said + shown.reason, shown.detail)
        if self.on_result is not None:
            self.on_result(effect, event)

    def _start_on(
        self, line: ServiceConnection, effect: CallService, service: LocalService
    ) -> None:
        """Start a call over the stream transport. Only the engine enforces its deadline."""
        request = self._request(effect, service, b"")
        traced = is_traced(effect.frame.traceparent)
        span = begin_batch_span(*_span_of(effect, service)) if traced else INVALID_SPAN
        traceparent = traceparent_of(span)
        sink = service.kind is ServiceKind.SINK
        began = _CallStart(self._loop.time(), connected=True)

        async def explain(error: grpc.aio.AioRpcError) -> None:
            self._end(effect, await self._failed(effect, service, error, began), span)

        def answered(head: Exchange, payload: memoryview) -> None:
            self._on_lines.pop(effect.call_id, None)
            if head.status:
                self._task(effect, explain(line.error_of(head)))
                return
            event: CallFinished | CallFailed
            try:
                event = self._answered_indexed(effect, head, payload, sink, traceparent)
            except (ProtocolError, MalformedMessage) as error:
                event = CallFailed(effect.call_id, CallFailureKind.GARBAGE, str(error))
            self._end(effect, event, span)

        number = line.call(
            WRITE_METHOD if sink else PROCESS_METHOD,
            *request,
            answered=answered,
            index=index_of(service_frame(effect)),
            traceparent=traceparent,
        )
        self._on_lines[effect.call_id] = (line, number, span, effect.instance)

    def _finished(
        self, effect: CallService, answer: TransformAnswer, traceparent: str
    ) -> CallFinished:
        """Convert a transform's response to the engine's event.

        Raises:
            ProtocolError: The response violates the contract.
        """
        failures = transform_answer(answer, effect.frame.count)
        instance, config = effect.instance, effect.config
        routes = [
            without_secrets(one, config) if is_dead_letter(one) else one for one in answer.routes
        ]
        facts = self._table.routes.stages.get((instance.pipeline, instance.stage))
        if routes and facts is not None and facts.renamed:
            routes = [facts.renamed.get(route, route) for route in routes]
        outputs = Outputs(
            body=answer.body,
            lengths=answer.lengths,
            parents=answer.parents,
            routes=routes,
            key_hashes=self.key_hashes(instance.pipeline, instance.stage, answer.body),
            traceparent=traceparent,
            rows=answer.rows,
        )
        return CallFinished(effect.call_id, outputs, failures, answer.given_out_us)

    def _answered(
        self, effect: CallService, data: bytes, sink: bool, traceparent: str
    ) -> CallFinished:
        """Convert a gRPC response to the engine's event.

        Raises:
            ProtocolError: The response violates the contract.
            MalformedMessage: The response cannot be parsed.
        """
        if sink:
            return CallFinished(effect.call_id, None, sink_answer(data, effect.frame.count))
        plain = self._plainly_finished(effect, data, traceparent)
        return plain or self._finished(effect, split_transform_response(data), traceparent)

    def _answered_indexed(
        self, effect: CallService, head: Exchange, payload: memoryview, sink: bool, traceparent: str
    ) -> CallFinished:
        """Convert a response from the stream transport to the engine's event."""
        if sink:
            return self._answered(effect, bytes(payload), sink, traceparent)
        short = len(payload) <= SHORT_BYTES
        plain = self._plainly_finished(effect, bytes(payload), traceparent) if short else None
        return plain or self._finished(effect, transform_answer_of(head, payload), traceparent)

    def _plainly_finished(
        self, effect: CallService, data: bytes, traceparent: str
    ) -> CallFinished | None:
        """Convert a response quickly if it has only one output per input; else return None."""
        count = effect.frame.count
        plain = plain_outputs(data, count, effect.call_id)
        if plain is None:
            return None
        body, lengths = plain
        hashes = self.key_hashes(effect.instance.pipeline, effect.instance.stage, body)
        outputs = Outputs(body, lengths, range(count), (), hashes, traceparent)
        return CallFinished(effect.call_id, outputs)

    async def _call(
        self,
        effect: CallService,
        service: LocalService,
        traceparent: str,
        began: _CallStart,
        broke: Exception | None,
    ) -> CallFinished | CallFailed:
        channel = self._pool.channel(service.endpoint)
        timeout_s = effect.deadline_ms / 1000
        metadata = (("traceparent", traceparent),) if traceparent else None
        if service.kind is ServiceKind.LOOKUP:
            facts = self._table.routes.stages[effect.instance.pipeline, effect.instance.stage]
            call = self._call_message(effect, service)

            async def ask(request: bytes) -> bytes:
                line = self._lines.line(service.endpoint)
                if line is not None:
                    return await line.ask(FIND_METHOD, request, timeout_s, traceparent)
                method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(
                    FIND_METHOD
                )
                return await method(request, timeout=timeout_s, metadata=metadata)

            found = await self._lookups.find(ask, effect, facts=facts, call=call)
            if found.outputs is not None:
                found.outputs.key_hashes = self.key_hashes(
                    effect.instance.pipeline, effect.instance.stage, found.outputs.body
                )
            return found
        sink = service.kind is ServiceKind.SINK
        path = WRITE_METHOD if sink else PROCESS_METHOD
        request = b"".join(self._request(effect, service, service_frame(effect).lineage()))
        data = None
        if broke is not None:
            await self._streams.note_end(service.endpoint, path, broke)
        elif effect.attempt == 1 and not traceparent:
            number = effect.call_id
            data = await self._streams.call(service.endpoint, path, number, request, timeout_s)
        if data is None:
            method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            passed_s = self._loop.time() - began.at_s
            remaining_s = max(0.0, timeout_s - passed_s)
            data = await method(request, timeout=remaining_s, metadata=metadata)
        return self._answered(effect, data, sink, traceparent)

    def key_hashes(self, pipeline: str, stage: str, body: bytes) -> bytes:
        """Return the key hash column of a stage's outputs, if it has a keyed edge."""
        facts = self._table.routes.stages.get((pipeline, stage))
        if facts is None or not facts.keyed or not body:
            return b""
        return self._table.routes.records.key_hashes(body)

    def _call_message(self, effect: CallService, service: LocalService) -> record_pb2.Call:
        instance = effect.instance
        facts = self._table.routes.stages.get((instance.pipeline, instance.stage))
        stage, manifest_stage = self._table.routes.call_names(instance.pipeline, instance.stage)
        call = record_pb2.Call(
            service=service.name,
            pipeline=instance.pipeline,
            stage=stage,
            manifest_stage=manifest_stage,
            assignment_term=effect.term,
            attempt=effect.attempt,
            config=service_config(effect.config),
            sidecar=self._sidecar_id,
            incarnation=0 if facts is None else facts.incarnation,
            database="" if facts is None else facts.database,
            seeks=0 if facts is None else facts.seeks,
            dead_letter_routes=True,
            last_attempt=self._is_last_attempt(effect),
        )
        if facts is not None:
            call.table_output = TABLE_OUTPUTS[facts.table_output]
        call.timeout.FromMilliseconds(effect.timeout_ms)
        if effect.watermark_us is not None:
            call.watermark.FromMicroseconds(effect.watermark_us)
        return call

    def _is_last_attempt(self, effect: CallService) -> bool:
        pipeline = self._table.routes.table.pipelines.get(effect.instance.pipeline)
        stage = None if pipeline is None else pipeline.stages.get(effect.instance.stage)
        return stage is not None and effect.attempt >= stage.retry.attempts

    def _request(self, effect: CallService, service: LocalService, lineage: bytes) -> list[bytes]:
        """Build the request in parts. Only `lineage` differs between the transports."""
        frame = effect.frame
        turns = frame.key_hashes_column if service.kind is ServiceKind.SINK else b""
        header = self._header(effect, service)
        ended = ended_marks(frame, effect.stable) if effect.stable else b""
        said = call_progress(effect)
        progress = b"" if said is None else said.to_wire().SerializeToString()
        return request_parts(
            header, [frame.body], lineage, effect.call_id, turns, ended=ended, progress=progress
        )

    def _header(self, effect: CallService, service: LocalService) -> bytes:
        """Return the request's encoded first field, cached until the watermark changes."""
        key = (effect.instance, effect.term, effect.attempt, service.name)
        known = self._headers.get(key)
        if known is not None and known[0] is effect.config and known[1] == effect.watermark_us:
            return known[2]
        if len(self._headers) >= _CALLS_CACHED_MAX:
            self._headers.clear()
        header = encode_call(self._call_message(effect, service))
        self._headers[key] = (effect.config, effect.watermark_us, header)
        return header

    async def _failed(
        self,
        effect: CallService,
        service: LocalService,
        error: grpc.aio.AioRpcError,
        began: _CallStart,
    ) -> CallFailed:
        """Convert a call's error to the engine's event."""
        if isinstance(error, ConnectionLost):
            return CallFailed(effect.call_id, CallFailureKind.LOST, error.details() or "")
        passed_s = self._loop.time() - began.at_s + _CLOCK_GRAIN_S
        status = Status.of(error)
        doubtful = may_be_lost(status)
        kind = kind_of(
            status,
            connected=await self._pool.survived(service.endpoint, doubtful=doubtful),
            began_connected=began.connected,
            in_time=passed_s < effect.deadline_ms / 1000,
        )
        reason = str(status)
        if kind is CallFailureKind.DEADLINE:
            reason = f"{status.code.name}: {late_reason(effect.frame.rows, effect.deadline_ms)}"
        elif status.code is grpc.StatusCode.UNIMPLEMENTED:
            try:
                channel = self._pool.channel(service.endpoint)
                header = self._header(effect, service)
                if await lacks_method(channel, _METHODS[service.kind], header, status):
                    kind = CallFailureKind.UNREACHABLE
                    why = f"{service.name} does not implement {service.kind}: {status.details}"
                    self._withdraw(service.service_id, why)
            except (grpc.aio.AioRpcError, SecretMissing, NotPinnedError):
                kind = CallFailureKind.UNREACHABLE  # It is gone; retry with its successor.
        elif status.code is grpc.StatusCode.UNAUTHENTICATED:
            endpoint, path = service.endpoint, _METHODS[service.kind]
            try:
                header = self._header(effect, service)
                refused = await self._refused.is_refused(endpoint, path, header, began.at_s)
            except (SecretMissing, NotPinnedError):
                refused = True
            if refused:
                kind = CallFailureKind.UNREACHABLE
                reason = refusal_reason(status, service, self._pool.token(endpoint))
        return CallFailed(effect.call_id, kind, reason, retry_after_ms=status.retry_after_ms or 0)


def _span_of(
    effect: CallService, service: LocalService
) -> tuple[str, str, SpanKind, dict[str, str | int]]:
    facts: dict[str, str | int] = {
        "conveyor.pipeline": effect.instance.pipeline,
        "conveyor.stage": effect.instance.stage,
        "conveyor.service": service.name,
        "conveyor.records": effect.frame.rows,
        "conveyor.attempt": effect.attempt,
    }
    name = _SPAN_NAMES.get(service.kind, "conveyor.call")
    return name, effect.frame.traceparent, SpanKind.CLIENT, facts


def _hide_secrets(failed: CallFailed | Failure | BadRow, config: Mapping[str, str]) -> None:
    failed.reason = without_secrets(failed.reason, config)
    failed.detail = without_secrets(failed.detail, config)


def _is_cancelled() -> bool:
    """Return whether this task was cancelled, and not just the call that it awaits."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
