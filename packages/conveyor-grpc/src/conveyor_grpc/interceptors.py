"""The server interceptors that wrap every call.

From the outside in, they continue the caller's trace, map exceptions to statuses (see `errors.py`),
count calls, limit the calls in flight, and cap the deadline of unary calls at `DEADLINE_MAX_S`. The
client side is in `client_tracing`.

Each is an `Around`: a function that takes a call's method and context and returns an async context
manager. `AroundInterceptor` applies one to both unary and streaming handlers.

Tracing uses only the OpenTelemetry API and costs almost nothing until a process configures the SDK.
opentelemetry-instrumentation-grpc is not used because it adds three exactly pinned dependencies and
does not know Conveyor's errors. Health checks and reflection get no span, and a stream gets one
span rather than one per message.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import grpc
from opentelemetry import propagate, trace
from opentelemetry.trace import SpanKind, Status, StatusCode

from conveyor_grpc.client_tracing import UNTRACED, tracing_is_off
from conveyor_grpc.client_tracing import (
    trace_client_interceptors as trace_client_interceptors,  # noqa: PLC0414 - offered here, too
)
from conveyor_grpc.convert.failures import to_control_error
from conveyor_grpc.errors import (
    DETAIL_KEY,
    BusyError,
    ControlError,
    DeadlineError,
    InternalError,
    detail_of,
    status_of,
)

DEADLINE_MAX_S = 60.0
CALLS_MAX = 2_048
STREAMS_MAX = 1_000

_log = logging.getLogger(__name__)
_tracer = trace.get_tracer("conveyor.grpc")

Context = grpc.aio.ServicerContext[Any, Any]
Around = Callable[[str, bool, Context], AbstractAsyncContextManager[None]]
"""Takes the method's full name, whether the response is a stream, and the call's context."""


class WrappingInterceptor(grpc.aio.ServerInterceptor, ABC):
    """An interceptor that replaces each handler with the cached result of `wrap`."""

    def __init__(self) -> None:
        self._wrapped: dict[
            str, tuple[grpc.RpcMethodHandler[Any, Any], grpc.RpcMethodHandler[Any, Any]]
        ] = {}
        """The original and the wrapped handler, by method."""

    @abstractmethod
    def wrap(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """Return the handler to serve instead of `handler`. `method` is the full name."""

    async def intercept_service(
        self,
        continuation: Callable[
            [grpc.HandlerCallDetails], Awaitable[grpc.RpcMethodHandler[Any, Any] | None]
        ],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return the wrapped handler for a call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        if handler is None:
            return None
        method = handler_call_details.method
        known = self._wrapped.get(method)
        if known is None or known[0] is not handler:
            known = self._wrapped[method] = handler, self.wrap(method, handler)
        return known[1]


class AroundInterceptor(WrappingInterceptor):
    """Applies an `Around` to every unary-unary and unary-stream handler of a server."""

    def __init__(self, around: Around) -> None:
        super().__init__()
        self._around = around

    def wrap(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """Wrap a handler in the context manager."""
        if handler.request_streaming:
            return handler
        around = self._around
        if handler.response_streaming:
            stream: Any = handler.unary_stream

            async def answer_by_writing(request: Any, context: Context) -> None:
                async with around(method, True, context):
                    await stream(request, context)

            async def answer_with_stream(request: Any, context: Context) -> AsyncIterator[Any]:
                async with around(method, True, context):
                    async for message in stream(request, context):
                        yield message

            # A handler either yields its messages or writes them, as gRPC's health servicer does.
            writes = inspect.iscoroutinefunction(stream)
            return grpc.unary_stream_rpc_method_handler(
                answer_by_writing if writes else answer_with_stream,
                handler.request_deserializer,
                handler.response_serializer,
            )
        unary: Any = handler.unary_unary

        async def answer(request: Any, context: Context) -> Any:
            async with around(method, False, context):
                return await unary(request, context)

        return grpc.unary_unary_rpc_method_handler(
            answer, handler.request_deserializer, handler.response_serializer
        )


@asynccontextmanager
async def traced(name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
    """Create a server span in the caller's trace, unless neither side is tracing."""
    if UNTRACED.fullmatch(name):
        yield
        return
    carrier = {
        key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)
    }
    if "traceparent" not in carrier and tracing_is_off():
        yield
        return
    service, _, method = name.lstrip("/").rpartition("/")
    with _tracer.start_as_current_span(
        name.lstrip("/"),
        context=propagate.extract(carrier),
        kind=SpanKind.SERVER,
        attributes={"rpc.system": "grpc", "rpc.service": service, "rpc.method": method},
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield
        except Exception:
            span.set_status(Status(StatusCode.ERROR))
            raise


class CallStatistics:
    """Call counts by method and result, and the total duration of unary calls."""

    def __init__(self) -> None:
        self.calls: Counter[tuple[str, str]] = Counter()
        self.seconds: defaultdict[str, float] = defaultdict(float)

    @asynccontextmanager
    async def counted(self, name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
        """Count a call by method and error code, or "ok" if it succeeds."""
        began = time.perf_counter()
        method, code = name.rpartition("/")[2], "cancelled"
        try:
            yield
            code = "ok"
        except Exception as error:
            known = to_control_error(error)
            code = InternalError.code if known is None else known.code
            raise
        finally:
            self.calls[method, code] += 1
            if not streaming:
                self.seconds[method] += time.perf_counter() - began


def bounded(calls_max: int = CALLS_MAX, streams_max: int = STREAMS_MAX) -> Around:
    """Return an `Around` that limits the calls in flight, and separately the streams."""
    in_flight = {False: 0, True: 0}
    bound = {False: calls_max, True: streams_max}

    @asynccontextmanager
    async def around(name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
        if in_flight[streaming] >= bound[streaming]:
            kind = "streams" if streaming else "calls"
            raise BusyError(
                f"this router has reached its limit of {bound[streaming]} {kind} in flight",
                retry_after_s=1.0,
            )
        in_flight[streaming] += 1
        try:
            yield
        finally:
            in_flight[streaming] -= 1

    return around


@asynccontextmanager
async def limited_in_time(name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
    """Abort a unary call at its deadline, or after `DEADLINE_MAX_S`. Streams are exempt."""
    if streaming:
        yield
        return
    remaining = context.time_remaining()
    limit_s = DEADLINE_MAX_S if remaining is None else min(remaining, DEADLINE_MAX_S)
    try:
        async with asyncio.timeout(limit_s):
            yield
    except TimeoutError as error:
        raise DeadlineError(f"{name} did not finish within {limit_s:.1f} s") from error


@asynccontextmanager
async def answered_by_table(name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
    """Convert an exception to a status with an `ErrorDetail`, and log unexpected ones."""
    try:
        yield
    except grpc.aio.AbortError:
        raise
    except Exception as error:
        known = to_control_error(error)
        if known is None:
            _log.exception("%s failed unexpectedly", name)
            known = InternalError(
                f"{type(error).__name__} in {name}; see the router's log for details"
            )
        await abort(context, known)


async def abort(context: Context, error: ControlError) -> None:
    """Abort a call with `error`."""
    detail = detail_of(error).SerializeToString()
    await context.abort(
        status_of(error), error.message[:2048], trailing_metadata=((DETAIL_KEY, detail),)
    )


def server_interceptors(
    statistics: CallStatistics, *, calls_max: int = CALLS_MAX, streams_max: int = STREAMS_MAX
) -> list[grpc.aio.ServerInterceptor]:
    """Return the standard interceptors, combined into one because each adds overhead."""
    bound = bounded(calls_max, streams_max)

    @asynccontextmanager
    async def around(name: str, streaming: bool, context: Context) -> AsyncIterator[None]:
        async with (
            traced(name, streaming, context),
            answered_by_table(name, streaming, context),
            statistics.counted(name, streaming, context),
            bound(name, streaming, context),
            limited_in_time(name, streaming, context),
        ):
            yield

    return [AroundInterceptor(around)]
