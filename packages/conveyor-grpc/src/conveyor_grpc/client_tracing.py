"""Client interceptors that propagate the trace context and create spans for unary calls."""

from __future__ import annotations

import re
from typing import Any

import grpc
from grpc.aio import ClientCallDetails, Metadata
from opentelemetry import propagate, trace
from opentelemetry.trace import SpanKind, Status, StatusCode

_tracer = trace.get_tracer("conveyor.grpc")
UNTRACED = re.compile(
    r"/?grpc\.(health|reflection)\..*"
    r"|.*/(Heartbeat|HeartbeatGroup|RelayHeartbeats|WatchServices|WatchTable)"
)
"""Matches the methods that get no span because they are frequent or never end."""


def _with_trace(details: ClientCallDetails) -> ClientCallDetails:
    carrier: dict[str, str] = {}
    propagate.inject(carrier)
    metadata = Metadata(*(details.metadata or ()))
    for key, value in carrier.items():
        metadata.add(key, value)
    return ClientCallDetails(
        details.method, details.timeout, metadata, details.credentials, details.wait_for_ready
    )


def _method_name(details: ClientCallDetails) -> str:
    method: str | bytes = details.method
    text = method.decode() if isinstance(method, bytes) else method
    return text.lstrip("/")


class _TraceUnary(grpc.aio.UnaryUnaryClientInterceptor):
    """Creates a client span for a unary call."""

    async def intercept_unary_unary(
        self, continuation: Any, client_call_details: ClientCallDetails, request: Any
    ) -> Any:
        name = _method_name(client_call_details)
        if UNTRACED.fullmatch(name):
            return await continuation(client_call_details, request)
        service, _, method = name.rpartition("/")
        with _tracer.start_as_current_span(
            name,
            kind=SpanKind.CLIENT,
            attributes={"rpc.system": "grpc", "rpc.service": service, "rpc.method": method},
        ) as span:
            call = await continuation(_with_trace(client_call_details), request)
            code = await call.code()
            if code is not grpc.StatusCode.OK:
                span.set_status(Status(StatusCode.ERROR, code.name))
            return call


class _TraceStream(grpc.aio.UnaryStreamClientInterceptor):
    """Propagates the trace context on a server-streaming call, without creating a span."""

    async def intercept_unary_stream(
        self, continuation: Any, client_call_details: ClientCallDetails, request: Any
    ) -> Any:
        return await continuation(_with_trace(client_call_details), request)


def tracing_is_off() -> bool:
    """Return whether tracing is off. Unused spans would double the cost of a call."""
    return isinstance(_tracer, trace.ProxyTracer) and isinstance(
        trace.get_tracer_provider(), trace.ProxyTracerProvider
    )


def trace_client_interceptors() -> list[grpc.aio.ClientInterceptor]:
    """Return the interceptors that propagate the trace context on a client channel."""
    return [_TraceUnary(), _TraceStream()]
