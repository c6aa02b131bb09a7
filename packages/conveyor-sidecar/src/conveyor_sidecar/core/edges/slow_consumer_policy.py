"""What an edge does with records that its consumers do not take, where it must not block.

How long a service may work on a call is another question, which `core/stage/calls.py` answers.

By default a slow consumer slows its producer, and with it every other branch (`slow: block`). An
edge may ask for relief instead: records that have been on it for longer than its patience, waiting
or sent and not done, end there. With `dead-letter` they are dead letters of the stage that should
have taken them, with `drop` they are gone, and counted. The oldest go first: a consumer that comes
back sees the present. One that was merely slow may still write what it has; that is the price.

When anything had to end so, the edge is *given up*: from then on it waits `given_up_ms` at most and
never blocks, so that the others go on at their own pace. It is as patient as before when a consumer
has caught up. `drop` is no more patient at any time.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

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
    """Ends what one producer's edge holds for too long.

    Args:
        context: The engine's.
        letters: Dead letters on their way to the disk.
        owner: The producer; settled when something is due.
        edge: The arrow; `slow` is `DEAD_LETTER` or `DROP`.
    """

    def __init__(
        self, context: EngineContext, letters: PendingDeadLetters, owner: Producer, edge: Edge
    ) -> None:
        self._context = context
        self._letters = letters
        self._owner = owner
        self._edge = edge
        self._given_up = False
        self._timer: Timer | None = None

    @property
    def blocks(self) -> bool:
        """Whether the edge may hold its producer up at present."""
        return not self._given_up and self._edge.slow is not Slow.DROP

    def take(self, lanes: Iterable[LaneProducer], queues: EdgeQueues) -> list[TrackedFrame]:
        """Take out what must end now: what is too old, and what finds no room if that is needed."""
        limit = self._context.now_ms - self._timeout_ms
        late = [tracked for lane in lanes for tracked in lane.take_older(limit)]
        for queue in queues.values():
            while queue.tracked_frames and queue.tracked_frames[0].since_ms <= limit:
                late.append(queue.pop())
        if late and not self._given_up:
            self._given_up = True
            self.close()  # it was set for a longer patience
            self._say("an edge gives up waiting for its consumer", problem=True)
        while not self.blocks and queues.full(self._context.options):
            late.append(min([q for q in queues.values() if q.tracked_frames], key=_since_ms).pop())
        return late

    def end(self, tracked: TrackedFrame) -> None:
        """End the records of a tracked frame, unless they have; the caller lets go of it."""
        if tracked.ended:
            return
        count = tracked.frame.count
        if self._edge.slow is Slow.DROP:
            self._context.counters(self._owner.key).dropped += count
            tracked.report(unknown=True)
            return
        reason = f"stage {self._edge.consumer!r} did not take it in time"
        failures = tuple([Failure(place, FailureKind.BUSY, reason) for place in range(count)])
        self._letters.add(
            self._owner, tracked.fork(tracked.frame), failures, stage=self._edge.consumer
        )

    def caught_up(self) -> None:
        """A consumer has ended something and nothing waits."""
        if self._given_up:
            self._given_up = False
            self._say("the consumer of an edge has caught up", problem=False)

    def watch(self, lanes: Iterable[LaneProducer], queues: EdgeQueues) -> None:
        """See to it that the producer settles when the first of these records is too old."""
        if self._timer is not None:
            return
        first = [next(iter(lane.retained.values())) for lane in lanes if lane.retained]
        first += [queue.tracked_frames[0] for queue in queues.values() if queue.tracked_frames]
        if first:
            due = min([tracked.since_ms for tracked in first]) + self._timeout_ms
            self._timer = self._context.timers.at(due, self._due)

    def close(self) -> None:
        """Nothing is due any more."""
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
