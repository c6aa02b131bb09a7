"""The outgoing edges of an instance.

New records go to every edge that selects them (fan-out), and their input is acknowledged only after
all those edges have acknowledged them. Records above the size limit are never sent; they become
dead letters of the stage that produced them. Records that match no edge are acknowledged and
counted.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Protocol

from conveyor_sdk.carrier.edge_selection import select_for_edges
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.edge_sender import EdgeSender, LaneTransport
from conveyor_sidecar.core.edges.order import in_order
from conveyor_sidecar.core.edges.overflow import Overflow
from conveyor_sidecar.core.edges.slow_consumer_policy import SlowConsumerPolicy
from conveyor_sidecar.core.events import Failure, FailureKind, Outputs
from conveyor_sidecar.core.journal.journal import Ids, Routing, ids_of
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.protection.slow_start import updated_slow_start
from conveyor_sidecar.core.stage.dead_letters import DeadLetterOwner, PendingDeadLetters
from conveyor_sidecar.core.table import Order, Pipeline, Slow


class OutEdgeOwner(DeadLetterOwner, Protocol):
    """The instance that owns the outgoing edges."""

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...


class OutEdges:
    """The outgoing edges of one instance.

    Args:
        context: The engine's context.
        carrier: The links.
        letters: The dead letters waiting to be stored.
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
        """Whether no records are queued or retained."""
        return all(sender.empty for sender in self._senders)

    @property
    def blocked(self) -> bool:
        """Whether any edge is so full that the stage must stop producing."""
        for sender in self._senders:  # noqa: SIM110 - see `TrackedFrame.abandoned`
            if sender.blocked:
                return True
        return False

    @property
    def lanes(self) -> list[LaneProducer]:
        """The outgoing lanes."""
        return [lane for sender in self._senders for lane in sender.lanes.values()]

    def update(self, pipeline: Pipeline) -> None:
        """Match the edges and consumer instances to this version of the pipeline."""
        edges = pipeline.edges_from(self._owner.key.stage)
        known = {sender.edge.name: sender for sender in self._senders}
        self._senders = []
        for edge in edges:
            sender = known.pop(edge.name, None)
            if sender is None:
                slow_policy, overflow = None, None
                if edge.slow in (Slow.DEAD_LETTER, Slow.DROP):
                    slow_policy = SlowConsumerPolicy(
                        self._context,
                        self._letters,
                        self._owner,
                        edge,
                        names_upstream=pipeline.merges_streams(edge.consumer),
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
            sender.attempts = pipeline.stages[edge.consumer].retry.attempts
            sender.go_on_in(pipeline.version)
            sender.balancer.update(pipeline, edge, self._owner.key)
            sender.update(
                pipeline.instances_of(edge.consumer), pipeline.stages[edge.consumer].canary_share
            )
            sender.slow_start = updated_slow_start(
                self._context, sender.slow_start, sender.balancer, pipeline, edge
            )
            self._senders.append(sender)
        self.consumers = frozenset(edge.consumer for edge in edges)

    def close(self, reason: str) -> None:
        """Close all lanes and discard the retained records."""
        for sender in self._senders:
            sender.close(reason)

    def pump(self) -> None:
        """Send as many queued records as possible on each edge."""
        for sender in self._senders:
            sender.pump()

    def lane_at_once(self, frame: Frame) -> LaneProducer | None:
        """Predict the only lane that a new record takes in this turn; None if uncertain."""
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

    def policy_reports(self) -> list[PolicyReport]:
        """Return the state of the edges' routing policies."""
        found = [report for one in self._senders for report in one.balancer.reports(one.edge)]
        return found + [one.slow_start.report(one.edge) for one in self._senders if one.slow_start]

    def held(self) -> Iterator[tuple[str, str, Ids]]:
        """Yield the state, the consumer and the IDs of the unacknowledged records."""
        for sender in self._senders:
            yield from ((state, sender.edge.consumer, ids) for state, ids in sender.held())

    def to_all(self, frame: Frame) -> Routing:
        """Return the routing of records that every edge has selected."""
        ids = ids_of(frame)
        return ids, [(consumer, ids) for consumer in self.consumers]

    def account_waiting(self) -> None:
        """Add the time spent waiting for credit to the stage's counter."""
        for sender in self._senders:
            sender.account_waiting()

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Tell the consumers that all records of `origin` below `below` are acknowledged."""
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

    def send(self, tracked: TrackedFrame, frame: Frame, outputs: Outputs) -> Routing | None:
        """Send the outputs that a call produced from `tracked`; see `spread`."""
        if outputs.traceparent:
            frame = replace(frame, traceparent=outputs.traceparent)
        return self.spread(
            tracked, with_key_hashes(frame, outputs.key_hashes), list(outputs.routes)
        )

    def spread(self, tracked: TrackedFrame, frame: Frame, routes: list[str]) -> Routing | None:
        """Send new records, derived from `tracked`, to every edge that selects them.

        Returns:
            Where they went, or None if every edge has selected all of them.
        """
        count = frame.count
        limit = self._context.options.record_bytes_max
        if len(frame.body) > limit and max(frame.lengths) > limit:
            lengths = frame.lengths
            large = [place for place, length in enumerate(lengths) if length > limit]
            self._refuse_large(tracked, frame.select(large), limit)
            fitting = [place for place, length in enumerate(lengths) if length <= limit]
            if not fitting:
                return self.to_all(frame.select(()))
            frame = frame.select(fitting)
            routes = [routes[place] for place in fitting] if routes else routes
        senders = self._senders
        taken: list[tuple[int, Sequence[int] | None]] = [(0, None)]
        if len(senders) != 1 or senders[0].edge.condition is not None or routes:
            taken = select_for_edges(frame, routes, [sender.edge for sender in senders])
        reached: set[int] | None = set()
        parts: dict[int, Ids] = {}
        for number, places in taken:
            part = frame
            if places is not None:
                part = frame.select(places)
                parts[number] = ids_of(part)
            order = self._senders[number].edge.order
            if part.key_hashes_column or order is not Order.NONE:
                part = in_order(part, order)
            self._counters.emitted += part.rows
            self._senders[number].add(tracked.fork(part))
            if reached is not None:
                reached = None if places is None else reached.union(places)
        if reached is not None:
            self._counters.unrouted += frame.rows - frame.rows_at(reached)
        if not parts and len(taken) == len(senders) and frame.count == count:
            return None
        ids = ids_of(frame)
        return ids, [(senders[number].edge.consumer, parts.get(number, ids)) for number, _ in taken]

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


def with_key_hashes(frame: Frame, column: bytes) -> Frame:
    """Return the frame with this key hash column, unless the column is empty."""
    return replace(frame, key_hashes_column=column) if column else frame
