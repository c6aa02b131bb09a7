"""One trace from a proposal to every node that applies it, through the OpenTelemetry API alone.

What for: the caller's span goes on in `raft.propose`; each frame of the log carries the W3C trace
parents of the proposals in it to the followers, and the steps of the frame become their children:

* `raft.flush`, on every node: from its arrival until it is durable there;
* `raft.replicate`, on the leader, one for each peer: from sending until the peer holds it durably;
* `raft.commit`, on the leader: from its own flush until a majority has it;
* `raft.apply`, on every node: in the state machine.

Rules kept: one context for each trace in a frame, not for each entry; nothing is recorded, kept or
sent for a proposal outside a recorded trace. Where nothing in the process records spans, a proposal
pays for a look at the loaded modules, else for a look-up of the current context; without the
package `opentelemetry-api` (the extra `telemetry`) there is nothing to pay for. What is remembered
is bounded, and a forgotten mark costs a span, not correctness.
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
    """Begin the span of one proposal as a child of the caller's; None outside of a recorded one."""
    if not AVAILABLE or (_SDK not in modules and not _elsewhere.recording):
        return None
    if not get_current() or not trace.get_current_span().is_recording():
        return None
    return tracer.start_span("raft.propose", attributes={"raft.node_id": node_id})


class _SpanRelay:
    """Whether spans are recorded by something other than OpenTelemetry's own SDK."""

    recording = False
    keep: Callable[[FinishedSpan], None] | None = None
    """Takes the spans of this process, if another one records them."""


_elsewhere = _SpanRelay()


def look_for_tracing() -> None:
    """See who records spans in this process; call it when a node starts."""
    if AVAILABLE:
        provider = type(trace.get_tracer_provider()).__module__
        _elsewhere.recording = not provider.startswith("opentelemetry.trace")


def traceparent_of(span: Span) -> str:
    """Return what the frame carries."""
    return _traceparent(span.get_span_context())


def frame_traces(first: LogIndex, traceparents: Iterable[str | None]) -> Sequence[EntryTrace]:
    """Return the contexts of a frame whose entries have these: one for each trace, a few at most.

    Each stands at the first entry of its trace.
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
    """One trace at one entry; what is not known yet is 0 or absent."""

    traceparent: str
    since: int
    leading: bool
    flushed: int = 0
    committed: bool = False
    sent: dict[NodeId, int] = field(default_factory=dict)
    """When it was sent to whom, until they have it."""


class FinishedSpan(NamedTuple):
    """A step of a frame, as a child of the span that its trace parent names; times in ns."""

    name: str
    traceparent: str
    since: int
    until: int
    attributes: Mapping[str, int]


def record_span(span: FinishedSpan) -> None:
    """Hand a span to whoever records spans in this process."""
    parent = _span_context(span.traceparent) if AVAILABLE else None
    if parent is not None:
        context = trace.set_span_in_context(trace.NonRecordingSpan(parent))
        attributes = dict(span.attributes)
        began = tracer.start_span(span.name, context, start_time=span.since, attributes=attributes)
        began.end(span.until)


def relay_spans(keep: Callable[[FinishedSpan], None]) -> None:
    """From now on give the spans of this process's nodes to `keep`, for `record_span` elsewhere."""
    _elsewhere.keep = keep


class TraceMarks:
    """Which entries belong to a trace, until they are applied. Empty ones are false."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.open: dict[EntryTrace, _Mark] = {}
        """Look whether it holds anything before asking for more; mostly it does not."""

    def add(self, traces: Iterable[EntryTrace], *, leading: bool) -> None:
        """Remember traces of entries that are on their way to this node's disk.

        Beyond the bound the oldest are forgotten.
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
        """A message leaves: return what it must carry."""
        if not isinstance(message.body, AppendEntries):
            return ()
        traces = self.of(message.body.frames)
        if traces:
            now = time.time_ns()
            for trace_of_entry in traces:
                self.open[trace_of_entry].sent.setdefault(message.to, now)
        return traces

    def received(self, messages: Iterable[Message]) -> None:
        """Record `raft.replicate` for what a peer says that it holds."""
        for message in messages:
            if isinstance(message.body, AppendAck):
                peer = message.sender
                for mark in self._each(message.body.match):
                    if (since := mark.sent.pop(peer, 0)) and mark.leading:
                        self._record("raft.replicate", mark, since, peer=peer)

    def flushed(self, last: LogIndex) -> None:
        """Record `raft.flush` for what has just become durable."""
        for mark in self._each(last):
            if not mark.flushed:
                mark.flushed = time.time_ns()
                self._record("raft.flush", mark, mark.since)

    def committed(self, last: LogIndex) -> None:
        """Record `raft.commit` on the leader for what a majority holds."""
        for mark in self._each(last):
            if mark.leading and not mark.committed:
                mark.committed = True
                self._record("raft.commit", mark, mark.flushed or time.time_ns())

    def applied(self, first: LogIndex, last: LogIndex, since: int) -> None:
        """Record `raft.apply` for the range, and forget what is complete.

        A leader goes on to listen for the slower peers of the newest few.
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
        """Forget everything: another term begins, and indexes may come to mean other entries."""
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
