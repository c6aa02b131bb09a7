"""Turns the driver's activity into spans, metrics and events.

The driver calls one observer at each step and does not depend on `telemetry`, `metrics` or the
event codes directly. The observer never makes decisions, blocks or raises. Untraced work costs one
check of an empty dict, and everything else is paid per frame or flush.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from conveyor_raft.core.messages import Message
from conveyor_raft.core.output import SoftState, Write
from conveyor_raft.core.types import (
    Identity,
    LogIndex,
    Member,
    MembershipStatus,
    Proposed,
    RaftRole,
)
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.observability.metrics import NodeMetrics
from conveyor_raft.observability.telemetry import TraceMarks, frame_traces, look_for_tracing
from conveyor_raft.transport.base import EntryTrace


class Observer:
    """Observes one driver."""

    def __init__(self, identity: Identity, events: EventLog) -> None:
        look_for_tracing()
        self.events = events
        self.marks = TraceMarks(identity.node_id)
        self.measures = NodeMetrics(identity)
        self._own = identity.node_id
        self._soft: SoftState | None = None
        self._began = 0.0
        self._bytes = 0
        self._agreed = 0.0
        self._snapshot_began = 0.0
        self._generation = 0

    def proposed(self, answer: Proposed, traceparents: Sequence[str | None]) -> None:
        """Record that a frame of proposals was appended."""
        self.measures.proposed(answer.last_index)
        if any(traceparents):
            self.marks.add(frame_traces(answer.first_index, traceparents), leading=True)

    def received(self, messages: Sequence[Message], traces: Sequence[EntryTrace]) -> None:
        """Record messages from a peer."""
        if traces:
            self.marks.add(traces, leading=False)
        self.marks.received(messages)

    def sending(self, message: Message) -> Sequence[EntryTrace]:
        """Record an outgoing message and return the traces to send with it."""
        return self.marks.sent(message)

    def writing(self, write: Write) -> None:
        """Record the start of a write."""
        self._began = time.perf_counter()
        self._bytes = sum([frame.size for frame in write.frames])

    def written(self) -> None:
        """Record that the current write is durable."""
        self.measures.flushed(time.perf_counter() - self._began, self._bytes)

    def durable(self, index: LogIndex) -> None:
        """Record that the log is durable up to `index`."""
        if self.marks.open:
            self.marks.flushed(index)

    def committed(self, index: LogIndex) -> None:
        """Record that the entries up to `index` are committed and about to be applied."""
        self._agreed = time.perf_counter()
        self.measures.committed(index)
        if self.marks.open:
            self.marks.committed(index)

    def applied(self) -> None:
        """Record that the committed entries were applied."""
        self.measures.applied(time.perf_counter() - self._agreed)

    def told(self, soft: SoftState) -> None:
        """Record a change of role, term or leader."""
        before, self._soft = self._soft, soft
        if before is None or before.term != soft.term:
            self.marks.clear()
        if soft.role is RaftRole.LEADER:
            if before is None or (before.role, before.term) != (soft.role, soft.term):
                self.events.tell(RaftEvent.BECAME_LEADER, term=soft.term)
            return
        self.measures.left_office()
        if soft.role is RaftRole.CANDIDATE:
            self.events.tell(RaftEvent.CAMPAIGNS, term=soft.term)
        elif soft.leader_id is not None:
            self.events.tell(RaftEvent.FOLLOWS, leader=soft.leader_id, term=soft.term)
        elif before is not None and before.leader_id is not None:
            self.events.tell(RaftEvent.LOST_LEADER, term=soft.term)

    def stands(self, standing: MembershipStatus) -> None:
        """Record a change of this node's membership status."""
        if standing is MembershipStatus.REMOVED:
            self.events.tell(RaftEvent.REMOVED)
        else:
            self.events.tell(RaftEvent.STANDING_CHANGED, standing=standing.value)

    def members(self, members: Sequence[Member]) -> None:
        """Record a new membership."""
        named = ", ".join(str(member.node_id) for member in members)
        self.events.tell(RaftEvent.MEMBERS_CHANGED, members=named)

    def snapshot_begins(self) -> None:
        """Record that the state was captured for a snapshot."""
        self._snapshot_began = time.perf_counter()

    def snapshot_taken(self, index: LogIndex) -> None:
        """Record that the snapshot is durable."""
        self.measures.snapshot_taken(time.perf_counter() - self._snapshot_began)
        self.events.tell(RaftEvent.SNAPSHOT_TAKEN, index=index)

    def snapshot_failed(self, index: LogIndex, error: Exception) -> None:
        """Record that the snapshot could not be written."""
        self.events.tell(RaftEvent.SNAPSHOT_FAILED, index=index, reason=str(error))

    def generation(self, number: int) -> None:
        """Record the state's generation, with an event if it changed."""
        if number != self._generation:
            if self._generation:
                self.events.tell(RaftEvent.GENERATION_BEGAN, generation=number)
            self._generation = number
