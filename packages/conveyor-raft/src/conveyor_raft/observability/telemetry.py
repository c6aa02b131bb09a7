"""Traces a proposal across all nodes, using only the OpenTelemetry API.

`raft.propose` is a child of the caller's span. Each frame carries the W3C trace parents of its
proposals to the followers, and these spans become their children:

* `raft.flush`, on every node: from the frame's arrival until it is durable.
* `raft.replicate`, on the leader for each peer: from sending until the peer has stored it.
* `raft.commit`, on the leader: from its own flush until the frame is committed.
* `raft.apply`, on every node: the time in the state machine.

A frame carries one context per trace, not per entry. Nothing is recorded or sent for a proposal
outside a recorded trace. Such a proposal costs one lookup in `sys.modules` if the process has no
tracing SDK, and one context lookup otherwise. Without `opentelemetry-api` (the `telemetry` extra)
it costs nothing. The trace state is bounded, and evicting a mark only loses a span.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from sys import modules
from typing import TYPE_CHECKING, NamedTuple

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import AppendAck, AppendEntries, Message
from conveyor_raft.core.types import LogIndex, NodeId
from conveyor_raft.transport.base import EntryTrace

try:
    from opentelemetry import trace
    from opentelemetry.context import get_current
except ImportError:  # The extra "telemetry" is not installed: nothing is ever traced.
    AVAILABLE = False
else:
    AVAILABLE = True
    tracer = trace.get_tracer("conveyor_raft")

if TYPE_CHECKING:
    from opentelemetry.trace import Span, SpanContext

_SDK = "opentelemetry.sdk.trace"
_MARKS_MAX = 4_096
_TRACES_IN_FRAME_MAX = 16
_LINGERING_MAX = 64
_VERSION = "00"
_LENGTHS = (2, 32, 16, 2)
_TRACE_ID = slice(3, 35)


def propose_span(node_id: NodeId) -> Span | None:
    """Start a proposal's span, or return None if the caller's span is not recording."""
    if not AVAILABLE or (_SDK not in modules and not _elsewhere.recording):
        return None
    if not get_current() or not trace.get_current_span().is_recording():
        return None
    return tracer.start_span("raft.propose", attributes={"raft.node_id": node_id})


class _SpanRelay:
    """Tracks whether something other than the OpenTelemetry SDK records spans."""

    recording = False
    keep: Callable[[FinishedSpan], None] | None = None
    """Receives this process's spans if another process records them."""


_elsewhere = _SpanRelay()


def look_for_tracing() -> None:
    """Detect the tracer provider. Call this when a node starts."""
    if AVAILABLE:
        provider = type(trace.get_tracer_provider()).__module__
        _elsewhere.recording = not provider.startswith("opentelemetry.trace")


def traceparent_of(span: Span) -> str:
    """Return a span's W3C trace parent."""
    return _traceparent(span.get_span_context())


def frame_traces(first: LogIndex, traceparents: Iterable[str | None]) -> Sequence[EntryTrace]:
    """Return a bounded number of trace contexts for a frame, one per trace.

    Each context is attached to the first entry of its trace.
    """
    found: dict[str, EntryTrace] = {}
    for offset, traceparent in enumerate(traceparents):
        if traceparent is not None and traceparent[_TRACE_ID] not in found:
            found[traceparent[_TRACE_ID]] = EntryTrace(LogIndex(first + offset), traceparent)
            if len(found) == _TRACES_IN_FRAME_MAX:
                break
    return list(found.values())


@dataclass(slots=True)
class _Mark:
    """The progress of one traced entry. Times that are not known yet are 0 or absent."""

    traceparent: str
    since: int
    leading: bool
    flushed: int = 0
    committed: bool = False
    sent: dict[NodeId, int] = field(default_factory=dict)
    """The send time for each peer that has not acknowledged the entry yet."""


class FinishedSpan(NamedTuple):
    """A completed child span of `traceparent`, with times in nanoseconds."""

    name: str
    traceparent: str
    since: int
    until: int
    attributes: Mapping[str, int]


def record_span(span: FinishedSpan) -> None:
    """Record a completed span with this process's tracer."""
    parent = _span_context(span.traceparent) if AVAILABLE else None
    if parent is not None:
        context = trace.set_span_in_context(trace.NonRecordingSpan(parent))
        attributes = dict(span.attributes)
        began = tracer.start_span(span.name, context, start_time=span.since, attributes=attributes)
        began.end(span.until)


def relay_spans(keep: Callable[[FinishedSpan], None]) -> None:
    """Redirect this process's spans to `keep`, for `record_span` in another process."""
    _elsewhere.keep = keep


class TraceMarks:
    """The traced entries that have not been applied yet. False if there are none."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.open: dict[EntryTrace, _Mark] = {}
        """Usually empty, so callers on the hot path check it before calling any method."""

    def add(self, traces: Iterable[EntryTrace], *, leading: bool) -> None:
        """Start tracking traced entries that are about to be written.

        The oldest marks are evicted when there are too many.
        """
        now = time.time_ns()
        marks = self.open
        for key in traces:
            marks.setdefault(key, _Mark(key.traceparent, now, leading))
        while len(marks) > _MARKS_MAX:
            del marks[next(iter(marks))]

    def of(self, frames: Sequence[Frame]) -> list[EntryTrace]:
        """Return the traces of the entries in the frames."""
        if not self.open or not frames:
            return []
        first, last = frames[0].first_index, frames[-1].last_index
        return [key for key in self.open if first <= key.entry_index <= last]

    def sent(self, message: Message) -> Sequence[EntryTrace]:
        """Record an outgoing message and return the traces that it must carry."""
        if not isinstance(message.body, AppendEntries):
            return ()
        traces = self.of(message.body.frames)
        if traces:
            now = time.time_ns()
            for trace_of_entry in traces:
                self.open[trace_of_entry].sent.setdefault(message.to, now)
        return traces

    def received(self, messages: Iterable[Message]) -> None:
        """Record `raft.replicate` for the entries that a peer acknowledged."""
        for message in messages:
            if isinstance(message.body, AppendAck):
                peer = message.sender
                for mark in self._each(message.body.match):
                    if (since := mark.sent.pop(peer, 0)) and mark.leading:
                        self._record("raft.replicate", mark, since, peer=peer)

    def flushed(self, last: LogIndex) -> None:
        """Record `raft.flush` for the entries that have just become durable."""
        for mark in self._each(last):
            if not mark.flushed:
                mark.flushed = time.time_ns()
                self._record("raft.flush", mark, mark.since)

    def committed(self, last: LogIndex) -> None:
        """Record `raft.commit` on the leader for newly committed entries."""
        for mark in self._each(last):
            if mark.leading and not mark.committed:
                mark.committed = True
                self._record("raft.commit", mark, mark.flushed or time.time_ns())

    def applied(self, first: LogIndex, last: LogIndex, since: int) -> None:
        """Record `raft.apply` for a range, and drop the completed marks.

        The leader keeps the latest few marks, to record replication to slower peers.
        """
        lingering = []
        for key in [key for key in self.open if key.entry_index <= last]:
            mark = self.open[key]
            if first <= key.entry_index:
                self._record("raft.apply", mark, since)
            if mark.leading and (mark.sent or not mark.flushed):
                lingering.append(key)
            else:
                del self.open[key]
        for key in lingering[:-_LINGERING_MAX]:
            del self.open[key]

    def clear(self) -> None:
        """Drop all marks, because indexes can refer to other entries in a new term."""
        self.open.clear()

    def __bool__(self) -> bool:
        return bool(self.open)

    def _each(self, last: LogIndex) -> list[_Mark]:
        return [mark for key, mark in self.open.items() if key.entry_index <= last]

    def _record(self, name: str, mark: _Mark, since: int, *, peer: int | None = None) -> None:
        attributes = {"raft.node_id": int(self._node_id)}
        if peer is not None:
            attributes["raft.peer"] = peer
        span = FinishedSpan(name, mark.traceparent, since, time.time_ns(), attributes)
        (_elsewhere.keep or record_span)(span)


def _traceparent(context: SpanContext) -> str:
    return (
        f"{_VERSION}-{trace.format_trace_id(context.trace_id)}"
        f"-{trace.format_span_id(context.span_id)}-{context.trace_flags:02x}"
    )


def _span_context(traceparent: str) -> SpanContext | None:
    parts = traceparent.split("-")
    if tuple(map(len, parts)) != _LENGTHS:
        return None
    try:
        trace_id, span_id, flags = (int(part, 16) for part in parts[1:])
    except ValueError:
        return None
    context = trace.SpanContext(
        trace_id, span_id, is_remote=True, trace_flags=trace.TraceFlags(flags)
    )
    return context if context.is_valid else None
