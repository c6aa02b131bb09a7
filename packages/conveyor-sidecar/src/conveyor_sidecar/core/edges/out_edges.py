"""The sending end of an instance: its out-edges together.

A frame of new records goes to every edge that takes it: DONE for what it came from waits for all
of them (fan-out). Records above the limit never travel; they become dead letters of the stage that
made them. Records that no edge takes have ended, and are counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.edge_sender import EdgeSender, LaneTransport
from conveyor_sidecar.core.edges.order import in_order
from conveyor_sidecar.core.edges.overflow import Overflow
from conveyor_sidecar.core.edges.slow_consumer_policy import SlowConsumerPolicy
from conveyor_sidecar.core.events import Failure, FailureKind, Outputs
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.stage.dead_letters import DeadLetterOwner, PendingDeadLetters
from conveyor_sidecar.core.table import Edge, Order, Pipeline, Slow


class OutEdgeOwner(DeadLetterOwner, Protocol):
    """Whose out-edges these are."""

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...


class OutEdges:
    """The out-edges of one instance.

    Args:
        context: The engine's.
        carrier: The links.
        letters: Dead letters on their way to the disk.
        owner: The instance.
    """

    def __init__(
        self,
        context: EngineContext,
        carrier: LaneTransport,
        letters: PendingDeadLetters,
        owner: OutEdgeOwner,
    ) -> None:
        self._context = context
        self._carrier = carrier
        self._letters = letters
        self._owner = owner
        self._counters = context.counters(owner.key)
        self._senders: list[EdgeSender] = []
        self.consumers: frozenset[str] = frozenset()

    @property
    def empty(self) -> bool:
        """Nothing waits and nothing is kept."""
        return all(sender.empty for sender in self._senders)

    @property
    def blocked(self) -> bool:
        """So much waits that the stage should make no more of it."""
        for sender in self._senders:  # noqa: SIM110 - see `TrackedFrame.abandoned`
            if sender.blocked:
                return True
        return False

    @property
    def lanes(self) -> list[LaneProducer]:
        """The outgoing lanes."""
        return [lane for sender in self._senders for lane in sender.lanes.values()]

    def update(self, pipeline: Pipeline) -> None:
        """Have the edges and the consuming instances of this version's table."""
        edges = pipeline.edges_from(self._owner.key.stage)
        known = {sender.edge.name: sender for sender in self._senders}
        self._senders = []
        for edge in edges:
            sender = known.pop(edge.name, None)
            if sender is None:
                slow_policy, overflow = None, None
                if edge.slow in (Slow.DEAD_LETTER, Slow.DROP):
                    slow_policy = SlowConsumerPolicy(
                        self._context, self._letters, self._owner, edge
                    )
                elif edge.slow is Slow.SPILL:
                    overflow = Overflow(self._context, self._owner, edge, self._owner.key)
                sender = EdgeSender(
                    self._context,
                    self._carrier,
                    self._owner,
                    edge,
                    version=pipeline.version,
                    producer=self._owner.key,
                    term=self._owner.term,
                    slow_policy=slow_policy,
                    overflow=overflow,
                )
            sender.edge = edge
            sender.go_on_in(pipeline.version)
            sender.update(pipeline.instances_of(edge.consumer))
            self._senders.append(sender)
        self.consumers = frozenset(edge.consumer for edge in edges)

    def close(self, reason: str) -> None:
        """Give up all that is kept and all lanes."""
        for sender in self._senders:
            sender.close(reason)

    def pump(self) -> None:
        """Send what may be sent."""
        for sender in self._senders:
            sender.pump()

    def lane_at_once(self, frame: Frame) -> LaneProducer | None:
        """The lane on which a new record leaves in this turn, and nothing else; None: in doubt."""
        if len(self._senders) != 1:
            return None
        sender = self._senders[0]
        plain = sender.edge.condition is None and sender.edge.order is Order.NONE
        fits = len(frame.body) <= self._context.options.record_bytes_max
        return sender.lane_at_once(frame) if plain and fits else None

    def count_into(self, backlogs: dict[tuple[str, str], Backlog]) -> None:
        """Add the unacknowledged records of each edge to the backlogs by (pipeline, edge)."""
        for sender in self._senders:
            place = self._owner.key.pipeline, sender.edge.name
            sender.count_into(backlogs.setdefault(place, Backlog()))

    def account_waiting(self) -> None:
        """Count the time for which records have waited for credit until now."""
        for sender in self._senders:
            sender.account_waiting()

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Everything of `origin` below `below` has ended: pass it on."""
        for sender in self._senders:
            sender.raise_stable(origin, below)

    def send_commit_mark(self, mark: CommitMark) -> None:
        """Pass a commit mark downstream."""
        for sender in self._senders:
            sender.send_commit_mark(mark)

    def send_barrier(self, barrier: Barrier) -> None:
        """Pass a barrier downstream."""
        for sender in self._senders:
            sender.send_barrier(barrier)

    def send(self, tracked: TrackedFrame, frame: Frame, outputs: Outputs) -> None:
        """Send what a call made of `tracked`."""
        if outputs.traceparent:
            frame = replace(frame, traceparent=outputs.traceparent)
        self.spread(tracked, with_key_hashes(frame, outputs.key_hashes), list(outputs.routes))

    def spread(self, tracked: TrackedFrame, frame: Frame, routes: list[str]) -> None:
        """Send new records, held by what `tracked` holds, to every edge that takes them."""
        limit = self._context.options.record_bytes_max
        if len(frame.body) > limit and max(frame.lengths) > limit:
            lengths = frame.lengths
            large = [place for place, length in enumerate(lengths) if length > limit]
            self._refuse_large(tracked, frame.select(large), limit)
            fitting = [place for place, length in enumerate(lengths) if length <= limit]
            if not fitting:
                return
            frame = frame.select(fitting)
            routes = [routes[place] for place in fitting] if routes else routes
        senders = self._senders
        taken: list[tuple[int, Sequence[int] | None]] = [(0, None)]
        if len(senders) != 1 or senders[0].edge.condition is not None or routes:
            taken = select_for_edges(frame, routes, [sender.edge for sender in senders])
        reached: set[int] | None = set()
        for number, places in taken:
            part = frame if places is None else frame.select(places)
            order = self._senders[number].edge.order
            if part.key_hashes_column or order is not Order.NONE:
                part = in_order(part, order)
            self._counters.emitted += part.count
            self._senders[number].add(tracked.fork(part))
            if reached is not None:
                reached = None if places is None else reached.union(places)
        if reached is not None:
            self._counters.unrouted += frame.count - len(reached)

    def _refuse_large(self, tracked: TrackedFrame, frame: Frame, limit: int) -> None:
        failures = tuple(
            [
                Failure(
                    place, FailureKind.OVERSIZE, f"record of {size} bytes; the limit is {limit}"
                )
                for place, size in enumerate(frame.lengths)
            ]
        )
        self._letters.add(self._owner, tracked.fork(frame, tracked.attempt), failures)


def select_for_edges(
    frame: Frame, routes: Sequence[str], edges: Sequence[Edge]
) -> list[tuple[int, Sequence[int] | None]]:
    """Say which records of a frame each edge takes.

    Args:
        frame: The records.
        routes: Empty, or for each record the stage it is meant for ("" for every edge that takes
            it).
        edges: The out-edges.

    Returns:
        For each edge that takes any its place in `edges` and the records' places, None for all.
    """
    taken: list[tuple[int, Sequence[int] | None]] = []
    for number, edge in enumerate(edges):
        condition = edge.condition
        if condition is None and not routes:
            taken.append((number, None))
            continue
        places: Sequence[int] = range(frame.count) if condition is None else condition(frame)
        if routes:
            places = [place for place in places if routes[place] in ("", edge.consumer)]
        if len(places) == frame.count:
            taken.append((number, None))
        elif places:
            taken.append((number, places))
    return taken


def with_key_hashes(frame: Frame, column: bytes) -> Frame:
    """Return the frame with a ready column of key hashes, if there is one."""
    return replace(frame, key_hashes_column=column) if column else frame
