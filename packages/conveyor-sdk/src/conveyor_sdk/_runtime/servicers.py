"""The gRPC servicers, which only find the addressed service and delegate to it.

The responses of transforms and sinks are serialized where the handler ran, so they pass through
this module as bytes.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import lru_cache, partial
from typing import Any, TypeVar

import grpc

from conveyor_sdk._runtime.blocked_calls import blockage, unless_blocked
from conveyor_sdk._runtime.handler_slots import NoSlotInTime
from conveyor_sdk._runtime.late_responses import LateResponses, ThreadCall
from conveyor_sdk._runtime.service_logs import attribute_logs_to
from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk._runtime.sources.stream_writer import StreamWriter
from conveyor_sdk._runtime.streams.stream_calls import StreamedCall
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.carrier.errors import ERROR_CODE, UNKNOWN_SERVICE
from conveyor_sdk.context import context_of
from conveyor_sdk.destinations.database_name import NOT_REACHED
from conveyor_sdk.errors import Busy
from conveyor_sdk.handlers.calls.call_parts import (
    Part,
    joined,
    parts_of,
    size_of,
    unhandled,
    untouched,
)
from conveyor_sdk.handlers.calls.call_time import CallTime, halved
from conveyor_sdk.handlers.calls.called_service import CalledService, MalformedCall
from conveyor_sdk.handlers.calls.failures import handler_errors, kind_of, valid_text
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.handlers.calls.stage_pause import StagePause, current_pause
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.lookups import Lookup
from conveyor_sdk.handlers.push_source import Pushing, PushSource
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.handlers.transactional.database_service import DatabaseService
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.process.cancellation import start_call
from conveyor_sdk.process.redaction import redacted
from conveyor_sdk.wire import (
    info_pb2,
    info_pb2_grpc,
    lookup_pb2,
    record_pb2,
    sink_pb2,
    source_pb2,
    transform_pb2,
)

STREAMED_CALLS_MAX = 64
"""The maximum number of calls on one stream that are running or queued."""
_STAGES_MAX = 4_096
SHUTTING_DOWN = "the service is shutting down"
DESCRIBED_IN_S = 0.25
"""The time limit for describing a service. A sidecar's scan waits half a second in total."""
_log = logging.getLogger("conveyor_sdk.servicers")

ServicerContext = grpc.aio.ServicerContext[Any, Any]
Called = type[Transform] | type[Sink] | type[Lookup]
S = TypeVar("S", bound=Service)
T = TypeVar("T")


class Refusal(Exception):  # noqa: N818 - a response to the caller
    """Ends a call with a gRPC status, which is sent once no write is in progress."""

    def __init__(self, code: grpc.StatusCode, text: str, error_code: str = "") -> None:
        super().__init__(text)
        self.code = code
        self.text = text
        self.trailers = ((ERROR_CODE, error_code),) if error_code else ()


class Handlers:
    """The state that one server's servicers share."""

    def __init__(self, services: list[Service], workers: Workers) -> None:
        self.services = services
        self.workers = workers
        self.stopping = asyncio.Event()
        self._late = LateResponses()
        self._pause_of = lru_cache(_STAGES_MAX)(lambda *_stage: StagePause())

    def find(self, kind: type[S], call: record_pb2.Call) -> S:
        """Return the service that a call addresses.

        Raises:
            Refusal: There is no such service.
        """
        for service in self.services:
            if service.name == call.service and isinstance(service, kind):
                return service
        services = [service for service in self.services if isinstance(service, kind)]
        if not call.service and len(services) == 1:
            return services[0]
        names = ", ".join(service.name for service in services)
        # Sidecars before 0.4.0 ignore the error code, and dead-letter the records unless the text
        # contains "there is no ".
        raise Refusal(
            grpc.StatusCode.UNIMPLEMENTED,
            f"there is no {kind.__name__.lower()} {call.service!r} in this process; "
            f"it has: {names}",
            UNKNOWN_SERVICE,
        )

    async def answer(
        self, kind: Called, request: Any, context: ServicerContext | StreamedCall
    ) -> bytes:
        """Handle one request and return the serialized response.

        Raises:
            Refusal: The request is invalid.
        """
        service: CalledService = self.find(kind, request.call)
        pause = self._pause_of(service.name, request.call.pipeline, request.call.stage)
        if request.call.pause_ms and not size_of(request):
            pause.extend(request.call.pause_ms / 1000, request.call.pause_reason)
            return unhandled(request, [])
        attribute_logs_to(request.call)
        # A call without records delivers commit marks, which must not wait for a valid config.
        is_checked = service.config is not None and size_of(request)
        if is_checked and (problem := service.config_problem(request.call.config)):
            return unhandled(request, [problem] * size_of(request))
        traceparent = _traceparent(context)
        keyed = kind is Lookup  # The keys of a lookup have no record IDs.
        if isinstance(context, StreamedCall) and service.wants_lineage and not keyed:
            request.lineage = context.lineage()
        timeout = request.call.timeout
        timeout_s = timeout.seconds + timeout.nanos / 1e9
        time = CallTime(timeout_s, self.stopping.is_set, size_of(request), pause)
        parts = parts_of(service, request)
        lineages = partial(_lineages, request, context)
        answers = [self._handled(service, part, lineages, traceparent, time) for part in parts]
        try:
            if len(answers) == 1:
                return await answers[0]
            return joined(request, parts, await asyncio.gather(*answers))
        except MalformedCall as error:
            raise Refusal(grpc.StatusCode.INVALID_ARGUMENT, str(error)) from error

    async def _handled(
        self,
        service: CalledService,
        part: Part,
        lineages: Callable[[Sequence[int]], Sequence[bytes]],
        traceparent: str,
        time: CallTime,
    ) -> bytes:
        """Return the response to one part of a call. Without a free slot, it is not started."""
        request = part.request
        caller = (request.call.pipeline, request.call.stage)

        async def answer(asked: Any) -> bytes:
            if time.pause.outcome() and size_of(asked):
                return untouched(asked, time)
            current_pause.set(time.pause)
            return await service.answer(asked, traceparent, time)

        try:
            if service.on_loop or isinstance(service, Lookup):
                return await self.workers.answer(service, partial(answer, request), time, caller)
            known = partial(lineages, part.places)
            call = ThreadCall(self._late, (service.name, *caller), request, known, answer)
            response = self.workers.answer(service, call.answer, time, caller)
            try:
                if isinstance(service, DatabaseService):
                    return await unless_blocked(response, service.database, time)
                return await response
            except Busy as blocked:
                call.give_up()
                return unhandled(request, halved(size_of(request), blocked, time))
            except asyncio.CancelledError:
                call.give_up()
                raise
        except NoSlotInTime:
            if isinstance(service, DatabaseService) and (busy := blockage(service.database, time)):
                return unhandled(request, [busy] * size_of(request))
            return untouched(request, time)

    async def until_stopping(
        self, serving: Awaitable[T], leave: Callable[[], Awaitable[None]] | None = None
    ) -> T:
        """Await `serving`. If the process stops first, await `leave` and cancel it.

        Raises:
            Refusal: The process is stopping.
        """
        serve = asyncio.ensure_future(serving)
        stop = asyncio.create_task(self._left(leave))
        try:
            await asyncio.wait({serve, stop}, return_when=asyncio.FIRST_COMPLETED)
            if serve.done():
                return serve.result()
        finally:
            stop.cancel()
            if not serve.done():
                serve.cancel()
                await asyncio.wait({serve})
        raise Refusal(grpc.StatusCode.UNAVAILABLE, SHUTTING_DOWN)

    async def _left(self, leave: Callable[[], Awaitable[None]] | None) -> None:
        await self.stopping.wait()
        if leave is not None:
            await leave()


class StreamedCalls:
    """The calls on one gRPC stream, handled concurrently and answered in completion order."""

    def __init__(self, handlers: Handlers, kind: Called) -> None:
        self._handlers = handlers
        self._kind = kind
        self._room = asyncio.Semaphore(STREAMED_CALLS_MAX)

    async def serve(self, requests: AsyncIterator[Any], context: ServicerContext) -> None:
        """Handle requests until the stream ends or the process stops, and finish those started.

        A request that has not started at shutdown gets no response, so the stream then ends with
        UNAVAILABLE. A clean end would suggest that nothing is missing.

        Raises:
            Refusal: A request is invalid, or the process is stopping.
        """
        stopping = asyncio.create_task(self._handlers.stopping.wait())
        writer = StreamWriter(context.write)
        owner = asyncio.current_task()
        assert owner is not None

        def begin(request: Any) -> None:
            start_call(self._one(request, context, writer), "call on a stream", owner, group)

        refusals: Sequence[BaseException] = ()
        try:
            async with asyncio.TaskGroup() as group:
                reading = group.create_task(self._begin_all(requests, begin))
                stopping.add_done_callback(lambda _: reading.cancel())
        except* Refusal as refused:
            refusals = refused.exceptions
        finally:
            stopping.cancel()
            await writer.settle()
        if refusals:
            raise refusals[0]
        if self._handlers.stopping.is_set():
            raise Refusal(grpc.StatusCode.UNAVAILABLE, SHUTTING_DOWN)

    async def _begin_all(self, requests: AsyncIterator[Any], begin: Callable[[Any], None]) -> None:
        """Start each request as soon as the concurrency limit allows."""
        await self._room.acquire()
        async for request in requests:
            begin(request)
            await self._room.acquire()

    async def _one(self, request: Any, context: ServicerContext, writer: StreamWriter) -> None:
        try:
            await writer.write(await self._handlers.answer(self._kind, request, context))
        finally:
            self._room.release()


class SourceServicer:
    """`conveyor.service.v1.Source`."""

    def __init__(self, handlers: Handlers) -> None:
        self._handlers = handlers

    async def read(
        self, requests: AsyncIterator[source_pb2.ReadRequest], context: ServicerContext
    ) -> None:
        """Serve one stream."""
        await _ending(self._serve(requests, context), context)

    async def _serve(
        self, requests: AsyncIterator[source_pb2.ReadRequest], context: ServicerContext
    ) -> None:
        first = await self._handlers.until_stopping(anext(requests, None))
        if first is None:
            return
        source = self._handlers.find(Source, first.call)
        attribute_logs_to(first.call)
        call = context_of(first.call, (), _traceparent(context))
        stream = SourceStream(
            source,
            call,
            context.write,
            self._handlers.workers.run,
            at_once=isinstance(context, StreamedCall),
        )
        serving = stream.run(_prepend(first, requests))
        await self._handlers.until_stopping(serving, stream.leave)


class InfoServicer(info_pb2_grpc.ServiceInfoServicer):
    """`conveyor.service.v1.ServiceInfo`."""

    def __init__(
        self,
        services: list[Service],
        pushing: Pushing,
        carriers: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._described = [
            ServiceDescribed(one)
            for one in services
            if not isinstance(one, PushSource) or one.is_hosted
        ]
        self._pushing = pushing
        self._carriers = carriers
        self._boot = secrets.token_hex(8)

    async def Describe(  # noqa: N802 - the name of the RPC
        self, request: info_pb2.DescribeRequest, context: ServicerContext
    ) -> info_pb2.DescribeResponse:
        """List this process's services, except push sources, which sidecars learn of from pushes.

        A service that cannot be described now does not affect the others.
        """
        self._pushing.found_by(request.ingress)
        answer = info_pb2.DescribeResponse(
            sdk=f"conveyor-sdk-python/{importlib.metadata.version('conveyor-sdk')}",
            carriers=self._carriers(),
            boot=self._boot,
        )
        found = await asyncio.gather(*(one.description() for one in self._described))
        if not request.accepts_no_partitions:  # an empty list would mean one partition, "0"
            found = [one.last_with_partitions for one in self._described]
        answer.services.extend(one for one in found if one is not None)
        return answer


class ServiceDescribed:
    """Provides a service's description within the time that a sidecar waits for it.

    Listing a source's partitions may involve an external system that is slow or unavailable.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._asking: asyncio.Task[info_pb2.ServiceDescription] | None = None
        self._last: info_pb2.ServiceDescription | None = None
        self._said = ""
        self._was_late = False
        self.last_with_partitions: info_pb2.ServiceDescription | None = None
        """The newest description that a sidecar before 0.3.0 understands."""

    async def description(self) -> info_pb2.ServiceDescription | None:
        """Return a fresh description if it arrives in time, or else the previous one, if any."""
        asking = self._asking = self._asking or asyncio.create_task(self._describe())
        await asyncio.wait([asking], timeout=DESCRIBED_IN_S)
        problem = "its description was not ready in time"
        if isinstance(self._service, Source):
            problem = "its partitions could not be listed in time"
        if asking.done():
            self._asking = None
            try:
                self._last, self._said, self._was_late = asking.result(), "", False
                if not self._last.no_partitions:
                    self.last_with_partitions = self._last
                return self._last
            except handler_errors() as error:
                problem = kind_of(error)[1]
        elif self._last and not self._was_late:  # Do not warn about a single slow response.
            self._was_late = True
            return self._last
        if problem != self._said:
            known = (
                "is offered with its previous description" if self._last else "is not offered yet"
            )
            _log.warning("%s %s %s: %s", self._service.word, self._service.name, known, problem)
            self._said = problem
        return self._last

    async def _describe(self) -> info_pb2.ServiceDescription:
        description = await self._service.describe()
        if isinstance(self._service, DatabaseService):
            name = self._service.database_name
            description.database = await name.said()
            if description.config_digest and description.database == NOT_REACHED:
                description.database_problem = valid_text(redacted(name.trouble))
        return description


def generic_handlers(handlers: Handlers) -> dict[str, grpc.GenericRpcHandler]:
    """Return the handlers of the services that this process implements, by full gRPC name."""
    found: dict[str, grpc.GenericRpcHandler] = {}

    def has(kind: type[Service]) -> bool:
        return any(isinstance(service, kind) for service in handlers.services)

    if has(Source):
        read: grpc.RpcMethodHandler[Any, Any] = grpc.stream_stream_rpc_method_handler(
            SourceServicer(handlers).read, request_deserializer=source_pb2.ReadRequest.FromString
        )
        found |= _service(source_pb2.DESCRIPTOR, "Source", {"Read": read})
    if has(Transform):
        methods = _called(handlers, Transform, TransformRequest.parse)
        found |= _service(
            transform_pb2.DESCRIPTOR,
            "Transform",
            {"Process": methods[0], "ProcessStream": methods[1]},
        )
    if has(Lookup):
        methods = _called(handlers, Lookup, lookup_pb2.LookupRequest.FromString)
        found |= _service(lookup_pb2.DESCRIPTOR, "Lookup", {"Find": methods[0]})
    if has(Sink):
        methods = _called(handlers, Sink, SinkRequest.parse)
        found |= _service(
            sink_pb2.DESCRIPTOR, "Sink", {"Write": methods[0], "WriteStream": methods[1]}
        )
    return found


def _called(
    handlers: Handlers,
    kind: Called,
    deserializer: Callable[[bytes], Any],
) -> tuple[grpc.RpcMethodHandler[Any, Any], grpc.RpcMethodHandler[Any, Any]]:
    async def unary(request: Any, context: ServicerContext) -> bytes:
        return await _ending(handlers.answer(kind, request, context), context)

    async def streamed(requests: AsyncIterator[Any], context: ServicerContext) -> None:
        await _ending(StreamedCalls(handlers, kind).serve(requests, context), context)

    return (
        grpc.unary_unary_rpc_method_handler(unary, request_deserializer=deserializer),
        grpc.stream_stream_rpc_method_handler(streamed, request_deserializer=deserializer),
    )


def _service(
    file: Any, name: str, methods: dict[str, grpc.RpcMethodHandler[Any, Any]]
) -> dict[str, grpc.GenericRpcHandler]:
    full_name = file.services_by_name[name].full_name
    return {full_name: grpc.method_handlers_generic_handler(full_name, methods)}


async def _ending(serving: Awaitable[T], context: ServicerContext) -> T:
    """Await a call. Convert a `Refusal` to its status once no write is in progress."""
    try:
        return await serving
    except Refusal as refusal:
        await context.abort(refusal.code, refusal.text, refusal.trailers)
        raise


async def _prepend(first: Any, rest: AsyncIterator[Any]) -> AsyncIterator[Any]:
    yield first
    async for message in rest:
        yield message


def _traceparent(context: ServicerContext | StreamedCall) -> str:
    for key, value in context.invocation_metadata() or ():
        if key == "traceparent":
            return value if isinstance(value, str) else value.decode()
    return ""


def _lineages(
    request: Any, context: ServicerContext | StreamedCall, places: Sequence[int]
) -> list[bytes]:
    """Return the IDs of the records at `places`, or an empty list if the call has none."""
    whole = request.lineage
    if not whole and isinstance(context, StreamedCall):
        whole = context.lineage()
    starts = [LINEAGE_BYTES * place for place in places] if whole else []
    return [whole[start : start + LINEAGE_BYTES] for start in starts]
