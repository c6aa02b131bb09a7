"""Trace context on the data plane: one span per batch, never one per record.

Frames carry a W3C ``traceparent`` and so do calls to services. A span begins with the context that
came with the batch and hands on its own. Only the OpenTelemetry API is used: until the process
configures the SDK, nothing is recorded, and a context that came in goes out as it was.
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
"""The environment names no provider that would be made when it is first asked for."""


def batch_span(
    name: str,
    traceparent: str,
    kind: SpanKind,
    attributes: Mapping[str, str | int],
) -> AbstractContextManager[Span]:
    """A span of one batch, child of the context in ``traceparent``, or a new trace without one."""
    if not traceparent and _nobody_records():
        return _NO_SPAN
    return _batch_span(begin_batch_span(name, traceparent, kind, attributes))


def is_traced(traceparent: str = "") -> bool:
    """Whether a batch that came with this context, or begins here, has spans."""
    return bool(traceparent) or not _nobody_records()


@contextmanager
def _batch_span(span: Span) -> Iterator[Span]:
    with trace.use_span(span, end_on_exit=True, record_exception=False):
        yield span


def _nobody_records() -> bool:
    """Whether the process has not configured the SDK."""
    # Asked for each batch; `get_tracer_provider` looks into the environment each time.
    if _NONE_NAMED and getattr(trace, "_TRACER_PROVIDER", trace) is None:
        return True
    return isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def begin_batch_span(
    name: str,
    traceparent: str,
    kind: SpanKind,
    attributes: Mapping[str, str | int],
) -> Span:
    """The same for work that ends in another turn: whoever ends it calls its ``end``."""
    if not traceparent and _nobody_records():
        return INVALID_SPAN
    parent = _propagator.extract({"traceparent": traceparent}, _ROOT) if traceparent else _ROOT
    return _tracer.start_span(name, context=parent, kind=kind, attributes=attributes)


@contextmanager
def table_span(revision: int) -> Iterator[Span]:
    """A span of a table being put in force."""
    with _tracer.start_as_current_span(
        "conveyor.table", kind=SpanKind.CONSUMER, attributes={"conveyor.revision": revision}
    ) as span:
        yield span


def traceparent_of(span: Span) -> str:
    """The header that stands for the span; empty where there is no trace."""
    if span is INVALID_SPAN:
        return ""
    context = span.get_span_context()
    if not context.is_valid:
        return ""
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"


def mark_failed(span: Span, reason: str) -> None:
    """Let the span end as an error."""
    span.set_status(Status(StatusCode.ERROR, reason[:256]))
