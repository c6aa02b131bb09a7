"""Dead-letters or drops an edge's records when its consumers are too slow.

This is separate from the timeout of a service call, which `core/stage/calls.py` enforces.

By default a slow consumer applies backpressure to its producer, and so to every other branch
(`slow: block`). With another policy, records that have been on the edge longer than its timeout are
removed, whether they are queued or in flight. `dead-letter` stores them as dead letters of the
consumer stage; `drop` discards and counts them. The oldest go first, so a consumer that recovers
gets recent records. The trade-off is that a consumer that was merely slow may still write the
removed records that it has.

After the first removal the edge has *given up*: it waits at most `given_up_ms` and never blocks, so
that the other branches run at full speed. The normal timeout applies again once a consumer has
caught up. `drop` always uses the shorter timeout and never blocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from conveyor_sdk.carrier.upstream import with_upstream
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.edge_queue import EdgeQueue, EdgeQueues
from conveyor_sidecar.core.events import Failure, FailureKind
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.stage.dead_letters import DeadLetterOwner, PendingDeadLetters
from conveyor_sidecar.core.table import Edge, Slow
from conveyor_sidecar.core.timers import Timer


class Producer(DeadLetterOwner, Part, Protocol):
    """The instance that sends on the edge."""


class SlowConsumerPolicy:
    """Removes the records that one producer's edge has held for too long.

    Args:
        context: The engine's context.
        letters: The dead letters waiting to be stored.
        owner: The producer, which is settled when a record times out.
        edge: The edge; its `slow` is `DEAD_LETTER` or `DROP`.
        names_upstream: Whether dead letters name the producer, which their redrive may need.
    """

    def __init__(
        self,
        context: EngineContext,
        letters: PendingDeadLetters,
        owner: Producer,
        edge: Edge,
        *,
        names_upstream: bool,
    ) -> None:
        self._context = context
        self._letters = letters
        self._owner = owner
        self._edge = edge
        self._names_upstream = names_upstream
        self._given_up = False
        self._timer: Timer | None = None

    @property
    def blocks(self) -> bool:
        """Whether the edge currently applies backpressure to its producer."""
        return not self._given_up and self._edge.slow is not Slow.DROP

    def take(self, lanes: Iterable[LaneProducer], queues: EdgeQueues) -> list[TrackedFrame]:
        """Remove the records that timed out and, if the edge must not block, any excess."""
        limit = self._context.now_ms - self._timeout_ms
        late = [tracked for lane in lanes for tracked in lane.take_older(limit)]
        for queue in queues.values():
            while queue.tracked_frames and queue.tracked_frames[0].since_ms <= limit:
                late.append(queue.pop())
        if late and not self._given_up:
            self._given_up = True
            self.close()  # The timer was set for the longer timeout.
            self._say("an edge timed out waiting for its consumer", problem=True)
        while not self.blocks and queues.full(self._context.options):
            late.append(min([q for q in queues.values() if q.tracked_frames], key=_since_ms).pop())
        return late

    def end(self, tracked: TrackedFrame) -> None:
        """Drop or dead-letter a frame's records unless acknowledged. The caller releases it."""
        if tracked.ended:
            return
        count = tracked.frame.count
        if self._edge.slow is Slow.DROP:
            self._context.counters(self._owner.key).dropped += tracked.frame.rows
            tracked.report(unknown=True)
            now_ms, consumer = self._context.now_ms, self._edge.consumer
            self._owner.journal.add(now_ms, "dropped", tracked.frame, about=consumer)
            return
        reason = f"stage {self._edge.consumer!r} did not accept the record in time"
        failures = tuple([Failure(place, FailureKind.BUSY, reason) for place in range(count)])
        frame = tracked.frame
        if self._names_upstream:
            frame = with_upstream(frame, self._edge.producer)
        self._letters.add(self._owner, tracked.fork(frame), failures, stage=self._edge.consumer)

    def caught_up(self) -> None:
        """Note that a consumer has acknowledged records and none are queued."""
        if self._given_up:
            self._given_up = False
            self._say("the consumer of an edge has caught up", problem=False)

    def watch(self, lanes: Iterable[LaneProducer], queues: EdgeQueues) -> None:
        """Schedule the producer to be settled when the oldest of these records times out."""
        if self._timer is not None:
            return
        first = [next(iter(lane.retained.values())) for lane in lanes if lane.retained]
        first += [queue.tracked_frames[0] for queue in queues.values() if queue.tracked_frames]
        if first:
            due = min([tracked.since_ms for tracked in first]) + self._timeout_ms
            self._timer = self._context.timers.at(due, self._due)

    def close(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def _timeout_ms(self) -> int:
        if self._given_up or self._edge.slow is Slow.DROP:
            return min(self._edge.timeout_ms, self._context.options.given_up_ms)
        return self._edge.timeout_ms

    def _due(self) -> None:
        self._timer = None
        self._context.touch(self._owner)

    def _say(self, text: str, problem: bool) -> None:
        key = self._owner.key
        self._context.note(
            text, problem, pipeline=key.pipeline, edge=self._edge.name, slow=self._edge.slow.value
        )


def _since_ms(queue: EdgeQueue) -> int:
    return queue.tracked_frames[0].since_ms
