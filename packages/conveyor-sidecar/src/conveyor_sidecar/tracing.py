"""Trace propagation on the data plane, with one span per batch instead of per record.

Frames and service calls carry a W3C `traceparent`. A span is a child of the batch's incoming
context and passes its own context on. Only the OpenTelemetry API is used: until the process
configures the SDK, nothing is recorded and incoming contexts pass through unchanged.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.environment_variables import OTEL_PYTHON_TRACER_PROVIDER
from opentelemetry.trace import INVALID_SPAN, Span, SpanKind, Status, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

_propagator = TraceContextTextMapPropagator()
_tracer = trace.get_tracer("conveyor.sidecar")
_ROOT = Context()
_NO_SPAN = nullcontext(INVALID_SPAN)
_NONE_NAMED = OTEL_PYTHON_TRACER_PROVIDER not in os.environ
"""Whether the environment names no tracer provider that would be created on first use."""


def batch_span(
    name: str,
    traceparent: str,
    kind: SpanKind,
    attributes: Mapping[str, str | int],
) -> AbstractContextManager[Span]:
    """Open a span for a batch, as a child of `traceparent` or as a new trace."""
    if not traceparent and _nobody_records():
        return _NO_SPAN
    return _batch_span(begin_batch_span(name, traceparent, kind, attributes))


def is_traced(traceparent: str = "") -> bool:
    """Return whether a batch with this incoming context, if any, has spans."""
    return bool(traceparent) or not _nobody_records()


@contextmanager
def _batch_span(span: Span) -> Iterator[Span]:
    with trace.use_span(span, end_on_exit=True, record_exception=False):
        yield span


def _nobody_records() -> bool:
    """Return whether the OpenTelemetry SDK is unconfigured."""
    # This runs for each batch, and `get_tracer_provider` reads the environment on each call.
    if _NONE_NAMED and getattr(trace, "_TRACER_PROVIDER", trace) is None:
        return True
    return isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def begin_batch_span(
    name: str,
    traceparent: str,
    kind: SpanKind,
    attributes: Mapping[str, str | int],
) -> Span:
    """Start a span like `batch_span`, for work that finishes later. The caller ends it."""
    if not traceparent and _nobody_records():
        return INVALID_SPAN
    parent = _propagator.extract({"traceparent": traceparent}, _ROOT) if traceparent else _ROOT
    return _tracer.start_span(name, context=parent, kind=kind, attributes=attributes)


@contextmanager
def table_span(revision: int) -> Iterator[Span]:
    """Open a span for applying a routing table."""
    with _tracer.start_as_current_span(
        "conveyor.table", kind=SpanKind.CONSUMER, attributes={"conveyor.revision": revision}
    ) as span:
        yield span


def traceparent_of(span: Span) -> str:
    """Return the span's `traceparent` header, or an empty string without a trace."""
    if span is INVALID_SPAN:
        return ""
    context = span.get_span_context()
    if not context.is_valid:
        return ""
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"


def mark_failed(span: Span, reason: str) -> None:
    """Set the span's status to error."""
    span.set_status(Status(StatusCode.ERROR, reason[:256]))
