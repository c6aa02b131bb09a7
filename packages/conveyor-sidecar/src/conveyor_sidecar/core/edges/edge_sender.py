"""The sending end of an edge: its queued records and its lanes.

Records are queued per edge and not per lane, so that whichever instance has credit gets the next
ones. On an ordered edge they are queued per consumer instance, because their turns determine the
instance (`order`). Queued records are merged into frames up to the frame limits. A partial frame is
sent immediately on an idle lane and lingers on a busy one.

A consumer is gone when the table has moved it, its process has lost its state, or its link cannot
be resumed and another instance can take over. The records retained on its lane then return to the
head of the queue with the same record IDs. On an ordered edge no record is skipped, and keys move
only when the number of consumers changes or one is broken (`key_routing`). Records of a moved key
wait until that key's earlier records are acknowledged by their original consumer.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.balancing import LaneBalancer
from conveyor_sidecar.core.edges.canary_split import CanarySplit
from conveyor_sidecar.core.edges.edge_queue import EdgeQueue, EdgeQueues
from conveyor_sidecar.core.edges.key_routing import PARKED, KeyRouting
from conveyor_sidecar.core.edges.outliers import Outliers
from conveyor_sidecar.core.edges.overflow import Overflow
from conveyor_sidecar.core.edges.rebalance_gate import RebalanceGate
from conveyor_sidecar.core.edges.recall import Recall
from conveyor_sidecar.core.edges.slow_consumer_policy import SlowConsumerPolicy
from conveyor_sidecar.core.journal.journal import Ids, ids_of
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, merge_tracked, split_tracked
from conveyor_sidecar.core.lanes.deduplication import REPLAYS_MAX
from conveyor_sidecar.core.lanes.lane import MARKS_MS, LaneName, LaneProducer
from conveyor_sidecar.core.lanes.latest_marks import LatestMarks
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.lanes.partial_acks import still_open
from conveyor_sidecar.core.messages import Done, LaneCommitMark, MarkBarrier, Nack, StableMark
from conveyor_sidecar.core.protection.slow_start import SlowStart
from conveyor_sidecar.core.table import Edge, Instance, InstanceKey, Order
from conveyor_sidecar.core.timers import Timer

_ANYONE = -1
_ANOTHER = -2
"""The queue of records that an instance has returned after a failure."""


class LaneTransport(Protocol):
    """The part of `links.Links` that a sender uses."""

    def attach(self, lane: LaneProducer, sender: EdgeSender, later: bool = False) -> None:
        """Open the lane once its link is up; with `later`, only after a delay."""
        ...

    def detach(self, lane: LaneProducer, reason: str) -> None:
        """Close the lane."""
        ...

    def link_of(self, lane: LaneProducer) -> str:
        """Return the link that carries an accepted lane."""
        ...


class EdgeSender:
    """The sending end of one edge at one producer instance.

    Args:
        context: The engine's context.
        carrier: The links.
        owner: The part to settle when this sender changes.
        edge: The edge.
        version: The pipeline's version.
        producer: The sending instance.
        term: Its assignment term.
        slow_policy: Drops or dead-letters records that wait too long, if the edge is configured to.
        overflow: Spills records that do not fit in memory, if the edge is configured to.
    """

    def __init__(
        self,
        context: EngineContext,
        carrier: LaneTransport,
        owner: Part,
        edge: Edge,
        *,
        version: int,
        producer: InstanceKey,
        term: int,
        slow_policy: SlowConsumerPolicy | None = None,
        overflow: Overflow | None = None,
    ) -> None:
        self.edge = edge
        self.ordered = edge.order is not Order.NONE
        """Whether the edge preserves record order. Fixed for the lifetime of the sender."""
        self.lanes: dict[int, LaneProducer] = {}
        self.balancer = LaneBalancer(context, owner)
        self._context = context
        self.slow_start: SlowStart | None = None
        self.attempts = 1
        """The number of attempts that the consumer stage gives a record."""
        self._carrier = carrier
        self._owner = owner
        self._version = version
        self._producer = producer
        self._term = term
        self._queues = EdgeQueues()
        self._stable: dict[tuple[str, str, int], tuple[Origin, int]] = {}
        self._commit_marks = LatestMarks()
        self._linger: Timer | None = None
        self._counters = context.counters(producer)
        self._starved_since_ms: int | None = None
        self._rebalance_gate = RebalanceGate()
        """Used only if the edge is ordered."""
        self._slow_policy = slow_policy
        self._overflow = overflow
        self._outliers = Outliers()
        self._keys = KeyRouting(self._outliers, self._say_ejected)
        self._split: CanarySplit | None = None
        self._recalls: dict[int, Recall] = {}
        """The recalls in progress, by instance. Their lanes are paused."""

    @property
    def empty(self) -> bool:
        """Whether no records are queued or retained."""
        return not self._waiting and not any(lane.retained for lane in self.lanes.values())

    @property
    def set_aside(self) -> Mapping[int, str]:
        """The ejected consumers, which get only probe records, with the reasons."""
        return self._outliers.set_aside

    @property
    def _stable_lanes(self) -> dict[int, LaneProducer]:
        """The lanes that are balanced and watched for outliers: all but those to canaries."""
        if self._split is None:
            return self.lanes
        return {n: lane for n, lane in self.lanes.items() if n not in self._split.instances}

    @property
    def _waiting(self) -> bool:
        overflow = self._overflow is not None and not self._overflow.empty
        return overflow or self._queues.occupied or bool(self._recalls)

    @property
    def blocked(self) -> bool:
        """Whether the queues are so full that the stage must stop producing."""
        if self._overflow is not None:
            return self._overflow.blocked
        full = self._queues.full(self._context.options)
        if (records_max := self.edge.queue_records) is not None:
            full = full or any(queue.records >= records_max for queue in self._queues.values())
        return full and (self._slow_policy is None or self._slow_policy.blocks)

    def go_on_in(self, version: int) -> None:
        """Carry the lanes over to a new version of the pipeline."""
        self._version = version
        for lane in self.lanes.values():
            if lane.name.version != version:
                lane.name = replace(lane.name, version=version)

    def update(self, consumers: Sequence[Instance], canary_share: float = 0) -> None:
        """Keep one lane to each of `consumers`, and requeue the records of other lanes."""
        if self.ordered and all(one.canary for one in consumers):
            consumers = ()  # Most keys would have no instance.
        if (split := CanarySplit.of(consumers, canary_share)) != self._split:
            self._split = self._keys.split = split
        wanted = {instance.index: instance for instance in consumers}
        returned: list[TrackedFrame] = []
        for index, lane in list(self.lanes.items()):
            target = wanted.get(index)
            if target is not None and target.place == lane.target.place:
                continue
            returned += self._retire(lane, "the consumer was reassigned")
        for index, target in wanted.items():
            if index not in self.lanes:
                self._open(target)
        self._outliers.keep_only(self._stable_lanes)
        self._keys.weights = self.balancer.key_weights
        self._send_again(returned)
        self._context.touch(self._owner)

    def add(self, tracked: TrackedFrame) -> None:
        """Queue records for sending; from now on they count as retained."""
        self._context.budget.bytes += len(tracked.frame.body)
        self._context.touch(self._owner)
        if self._overflow is not None and self._overflow.takes(self._queues):
            self._overflow.add(tracked)
        else:
            self._enqueue(tracked)

    def _enqueue(self, tracked: TrackedFrame) -> None:
        options, frame = self._context.options, tracked.frame
        fits = frame.count <= options.frame_records and len(frame.body) <= options.frame_bytes
        if fits and not self.ordered:
            self._queues[_ANYONE].append(tracked, self._context.now_ms)
            return
        for index, part in self._by_consumer(tracked):
            frames = part.frame.split(options.frame_records, options.frame_bytes)
            for waiting in [part] if len(frames) == 1 else split_tracked(part, frames, 1, 0):
                self._queues[index].append(waiting, self._context.now_ms)

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Tell the consumers that all records of `origin` below `below` are acknowledged."""
        place = (origin.stage, origin.partition, origin.replay_id)
        known, mark = self._stable.get(place, (origin, -1))
        if known.term > origin.term or (known == origin and mark >= below):
            return
        if origin.replay_id and place not in self._stable:
            for oldest in [one for one in self._stable if one[2]][: 1 - REPLAYS_MAX]:
                gone, _ = self._stable.pop(oldest)
                for lane in self.lanes.values():
                    lane.stale.pop(gone, None)
        self._stable[place] = (origin, below)
        for lane in self.lanes.values():
            lane.stale[origin] = below

    def send_commit_mark(self, mark: CommitMark) -> None:
        """Send a new mark now, and again ahead of the frames whenever a lane is accepted."""
        if latest := self._commit_marks.update(mark):
            for lane in self.lanes.values():
                if lane.ready:
                    self._send_mark(lane, latest)

    def send_barrier(self, barrier: Barrier) -> None:
        """Hold a barrier until all reachable consumers have sent it back."""
        for lane in self.lanes.values():
            if lane.ready and not lane.consumer_is_old:
                number = next(self._context.numbers)
                lane.barriers.add(number, barrier)
                bundle = self._context.bundle(self._carrier.link_of(lane))
                bundle.barriers.append(MarkBarrier(lane.number, number))

    def _send_mark(self, lane: LaneProducer, mark: CommitMark) -> None:
        bundle = self._context.bundle(self._carrier.link_of(lane))
        bundle.commit_marks.append(LaneCommitMark(lane.number, mark))

    def pump(self) -> None:
        """Send as many queued records as credit and ordering allow."""
        for lane in self.lanes.values():
            if lane.expired and lane.retained:
                self._reclaim(lane)
        if self._slow_policy is not None:
            self._relieve(self._slow_policy)
        if self.slow_start is not None:
            self.slow_start.advance(self.lanes, self._outliers.set_aside)
        if self._recalls or self._keys.is_active:
            self._route_keys()
        elif not self.ordered and len(self.lanes) > 1 and self._outliers.set_aside:
            self._probe()
        more = True
        while more:
            starved = False
            for index, queue in self._queues.items():
                if self.ordered and (index == PARKED or self._rebalance_gate.waits(index)):
                    continue
                while queue.tracked_frames:
                    lane_for = self._choose(index, queue.tracked_frames[0])
                    starved = starved or lane_for is None
                    if lane_for is None or not self._full_or_due(queue, lane_for):
                        break
                    self._send(lane_for, queue)
            more = self._overflow is not None and self._refill(self._overflow)
        self.account_waiting()
        self._starved_since_ms = self._context.now_ms if starved else None

    def lane_at_once(self, frame: Frame) -> LaneProducer | None:
        """Predict the lane on which a single new record is sent now; None if uncertain."""
        context, lanes = self._context, self.lanes
        if (
            self.ordered
            or self._split is not None
            or self._slow_policy is not None
            or self._overflow is not None
            or self.slow_start is not None
            or len(frame.body) > context.options.frame_bytes
            or context.saves_turns(1)
            or (len(lanes) > 1 and self._outliers.set_aside)
        ):
            return None
        for queue in self._queues.values():
            if queue.tracked_frames:
                return None
        for lane in lanes.values():
            if lane.expired:
                return None
        found = self.balancer.choose(lanes.values())
        if found is None or not found.retained:
            return found
        due = found.sent_ms + context.linger_ms(found.outstanding_records)
        return found if due <= context.now_ms else None

    def _refill(self, overflow: Overflow) -> bool:
        """Move records from the overflow to the queues. Return whether any moved."""
        moved = False
        while (tracked := overflow.take(self._queues)) is not None:
            self._enqueue(tracked)
            moved = True
        overflow.write()
        return moved

    def count_into(self, backlog: Backlog) -> None:
        """Add the unacknowledged records to a backlog."""
        for queue in self._queues.values():
            queue.count_into(backlog)
        if self._overflow is not None:
            self._overflow.count_into(backlog)
        for lane in self.lanes.values():
            if lane.retained:
                oldest = next(iter(lane.retained.values())).since_ms
                backlog.add(lane.open_rows, oldest)

    def held(self) -> Iterator[tuple[str, Ids]]:
        """Yield the state and the IDs of the unacknowledged records."""
        for queue in self._queues.values():
            yield from (("on-edge", ids_of(one.frame)) for one in queue.tracked_frames)
        if self._overflow is not None:
            yield from self._overflow.held()
        for lane in self.lanes.values():
            sent = [one for one in lane.retained.values() if not one.ended]
            yield from (("unacknowledged", ids_of(one.frame)) for one in sent)

    def account_waiting(self) -> None:
        """Add the time spent waiting for credit to the stage's counter."""
        if self._starved_since_ms is not None:
            now_ms = self._context.now_ms
            self._counters.credit_wait_ms += now_ms - self._starved_since_ms
            self._starved_since_ms = now_ms

    def done(self, lane: LaneProducer, done: Done) -> None:
        """Handle a consumer's acknowledgement of frames."""
        given_back = lane.given_back
        tracked_frames = lane.take_done(done, in_order=self.ordered)
        given_back -= lane.given_back
        # An acknowledgement repeated while a lane resumes does not show that it has caught up.
        if self._slow_policy is not None and lane.ready and not self._waiting:
            self._slow_policy.caught_up()
        if len(self.lanes) > 1 and lane.target.index in self._stable_lanes:
            records = sum([tracked.frame.count for tracked in tracked_frames]) - given_back
            if self.ordered:
                dead = sum([len(report.dead_letters) for report in done.reports])
                records = self._keys.acknowledged(lane.target.index, records, dead)
            elif tracked_frames:
                self.balancer.acknowledged(lane)
            if records:
                self._outliers.ended(lane.target.index, records, self._context.now_ms)
        if not tracked_frames:
            return
        for tracked in tracked_frames:
            self._forget(tracked)
        # Returned records are not acknowledged with their frames, so others still wait for them.
        if self.ordered and lane.target.index not in self._recalls:
            self._rebalance_gate.over(tracked_frames)
        self._context.touch(self._owner)

    def given_back(self, lane: LaneProducer, nack: Nack) -> None:
        """Handle a nack: requeue the failed records for another consumer, if there is one."""
        tracked = lane.take_nack(nack)
        if tracked is None:
            return
        now_ms, index = self._context.now_ms, lane.target.index
        self._context.touch(self._owner)
        if self.ordered:
            recall = self._recalls.setdefault(index, Recall(self._context.budget))
            recall.add(lane.retained[nack.sequence], nack)
            tracked.release()
            return
        self._context.budget.bytes += len(tracked.frame.body)
        if tracked.tried.issuperset(self.lanes):
            tracked.tried = frozenset({index})
        self._queues[_ANOTHER].append(tracked, now_ms)
        if index in self._stable_lanes and self._outliers.failed(
            index, tracked.frame.count, nack.reason, now_ms
        ):
            self._say_ejected(index, nack.reason)

    def granted(self) -> None:
        """Note that a lane has received more credit."""
        self._context.touch(self._owner)

    def accepted(self, lane: LaneProducer, next_wanted: int) -> None:
        """Handle a lane's acceptance by resending the frames that the consumer lacks."""
        missing = lane.to_resend(next_wanted)
        if missing is None:
            self.replace(lane, "the consumer has lost frames of this lane")
            return
        lane.ready = True
        lane.expired = False
        link = self._carrier.link_of(lane)
        for mark in self._commit_marks:
            self._send_mark(lane, mark)
        for tracked in missing:
            self._context.send_frame(link, tracked.frame)
        self._context.touch(self._owner)

    def replace(self, lane: LaneProducer, reason: str, later: bool = False) -> None:
        """Replace a lane with a new incarnation, because the consumer's state is invalid."""
        target = lane.target
        returned = self._retire(lane, reason)
        self._open(target, later)
        self._send_again(returned)
        self._context.touch(self._owner)

    def expired(self, lane: LaneProducer) -> None:
        """Note that a lane's link has been down for too long."""
        lane.expired = True
        self._context.touch(self._owner)

    def close(self, reason: str) -> None:
        """Close all lanes and discard all records, because the instance is gone."""
        tracked_frames: list[TrackedFrame] = []
        for lane in list(self.lanes.values()):
            tracked_frames += self._retire(lane, reason)
        tracked_frames += self._queues.take_all()
        if self._overflow is not None:
            tracked_frames += self._overflow.close()
        for tracked in tracked_frames:
            self._context.budget.bytes -= len(tracked.frame.body)
        if self._linger is not None:
            self._linger.cancel()
        self.balancer.close()
        if self._slow_policy is not None:
            self._slow_policy.close()

    def _open(self, target: Instance, later: bool = False) -> None:
        consumer = InstanceKey(self._producer.pipeline, target.stage, target.index)
        name = LaneName(
            self._producer.pipeline, self._version, self.edge.name, self._producer, consumer
        )
        local = target.sidecar_id == self._context.options.sidecar_id
        lane = LaneProducer(next(self._context.lane_numbers), name, self._term, target, local)
        lane.stale.update(self._stable.values())
        lane.takes_nacks = not self.ordered and self._slow_policy is None
        lane.takes_ordered_nacks = self.ordered and self._slow_policy is None
        self.lanes[target.index] = lane
        self._carrier.attach(lane, self, later)

    def _retire(self, lane: LaneProducer, reason: str) -> list[TrackedFrame]:
        del self.lanes[lane.target.index]
        self._outliers.replaced(lane.target.index)
        self._keys.replaced(lane.target.index)
        self._carrier.detach(lane, reason)
        lane.ready = False
        tracked_frames = self._take_back(lane)
        self._context.edge_account(lane.name.pipeline, lane.name.edge).add(lane.book.total)
        return tracked_frames

    def _take_back(self, lane: LaneProducer) -> list[TrackedFrame]:
        """Take a lane's retained records, except those that its consumer acknowledged."""
        ended, tracked_frames = lane.elsewhere, lane.take_retained()
        if self.ordered:
            self._rebalance_gate.over(tracked_frames)
        elif not ended:
            return tracked_frames
        returned: list[TrackedFrame] = []
        if (recall := self._recalls.pop(lane.target.index, None)) is not None:
            recall.reopen(tracked_frames, ended)
            returned += [tracked for tracked, _ in recall.take()]
        for tracked, places in still_open(tracked_frames, ended):
            if len(places) == tracked.frame.count:
                returned.append(tracked)
                continue
            if places:
                rest = tracked.fork(tracked.frame.select(places))
                self._context.budget.bytes += len(rest.frame.body)
                returned.append(rest)
            self._forget(tracked)
        return returned

    def _reclaim(self, lane: LaneProducer) -> None:
        """Reroute an unreachable consumer's unacknowledged records, if another is ready."""
        if self.ordered or not any(other.ready for other in self.lanes.values()):
            return
        self._return(self._take_back(lane))

    def _relieve(self, slow_policy: SlowConsumerPolicy) -> None:
        """Apply the slow-consumer policy, and schedule its next check."""
        tracked_frames = slow_policy.take(self.lanes.values(), self._queues)
        for tracked in tracked_frames:
            slow_policy.end(tracked)
            self._forget(tracked)
        if self.ordered:
            self._rebalance_gate.over(tracked_frames)
        slow_policy.watch(self.lanes.values(), self._queues)

    def _send_again(self, returned: list[TrackedFrame]) -> None:
        """Queue the records of closed lanes, ahead of all others."""
        gate = self._rebalance_gate
        # A closed gate may be waiting for a recall that ended with its lane.
        if self.ordered and (
            self._keys.refresh(self._stable_lanes, self._context.now_ms) or gate.closed
        ):
            self._reroute(returned)
        else:
            self._return(returned)

    def _route_keys(self) -> None:
        """On an ordered edge: finish recalls and trials, and probe ejected instances."""
        now_ms = self._context.now_ms
        changed = self._keys.refresh(self._stable_lanes, now_ms)
        returned: list[TrackedFrame] = []
        for index in [index for index in self._recalls if not self.lanes[index].retained]:
            returned += self._keys.returned(index, self._recalls.pop(index).take(), now_ms)
        if changed or returned or self._outliers.probe(now_ms, self._probe_key) is not None:
            self._reroute(returned)

    def _probe_key(self, index: int) -> bool:
        """Route a waiting key to an ejected instance, if that is idle."""
        lane = self.lanes[index]
        if lane.retained or not lane.may_send or self._queues[index].tracked_frames:
            return False
        heads = [queue.tracked_frames[0] for queue in self._queues.values() if queue.tracked_frames]
        return self._keys.probe(index, heads)

    def _reroute(self, returned: list[TrackedFrame]) -> None:
        """Requeue `returned`, followed by all queued records, under the current routes."""
        assert self.ordered
        self._return(returned + self._queues.take_all())
        in_flight = {index: [*lane.retained.values()] for index, lane in self.lanes.items()}
        for index, recall in self._recalls.items():
            in_flight[index] += recall.frames.values()
        self._rebalance_gate.begin(in_flight, self._keys)

    def _say_ejected(self, index: int, reason: str) -> None:
        lane = self.lanes[index]
        self._context.note(
            "an instance fails far more than the others; it is ejected until a probe succeeds",
            pipeline=lane.name.pipeline,
            stage=lane.target.stage,
            instance=index,
            peer=lane.target.sidecar_id,
            reason=reason,
        )

    def _return(self, tracked_frames: Iterable[TrackedFrame]) -> None:
        """Put frames, in order, at the head of the queues that they now belong to."""
        heads: defaultdict[int, list[TrackedFrame]] = defaultdict(list)
        for tracked in tracked_frames:
            if tracked.abandoned and not self.ordered:
                self._forget(tracked)
                continue
            for index, part in self._by_consumer(tracked):
                heads[index].append(part)
        for index, parts in heads.items():
            queue = self._queues[index]
            if not queue.tracked_frames:
                queue.since_ms = self._context.now_ms
            for part in reversed(parts):
                queue.append_left(part)

    def _by_consumer(self, tracked: TrackedFrame) -> list[tuple[int, TrackedFrame]]:
        """Split a frame by consumer instance if the edge is ordered."""
        if not self.ordered or not self.lanes:
            return [(_ANYONE, tracked)]
        if tracked.tried:
            return [(_ANOTHER, tracked)]
        if (only := self._keys.only_instance(tracked.frame)) is not None:
            return [(only, tracked)]
        places = self._keys.places(tracked.frame)
        if len(places) == 1:
            return [(next(iter(places)), tracked)]
        parts = [(index, tracked.fork(tracked.frame.select(at))) for index, at in places.items()]
        tracked.release()
        return parts

    def _choose(self, index: int, tracked: TrackedFrame) -> LaneProducer | None:
        """Choose the lane for the head of a queue, or None if it must wait."""
        if index >= 0:
            lane = self.lanes.get(index)
            return None if lane is None or index in self._recalls or not lane.may_send else lane
        lanes = self.lanes
        if self._split is not None:
            is_new = not (self.ordered or tracked.tried) and tracked.frame.attempt == 1
            if is_new and (lane := self._split.choose(lanes)) is not None:
                return lane
            lanes = self._stable_lanes
        if not (tracked.tried or (len(lanes) > 1 and self._outliers.set_aside)):
            return self.balancer.choose(lanes.values())
        # A record on trial waits for a lane that is being opened, rather than using up its
        # attempts.
        waits = self.ordered
        ready = {n: one for n, one in lanes.items() if one.ready or (waits and not one.expired)}
        usable = {n: lane for n, lane in ready.items() if self._outliers.may_have(n, ready)}
        is_held = not self.ordered and tracked.frame.attempt >= self.attempts
        if is_held and tracked.tried.issuperset(usable):
            usable = ready  # An ejected instance may know that these records are bad.
        chosen = [number for number in usable if number not in tracked.tried] or usable
        return self.balancer.choose(
            [usable[number] for number in chosen if number not in self._recalls]
        )

    def _probe(self) -> None:
        """Send one record to an ejected instance if its probe is due."""
        queue = self._queues[_ANYONE]
        index = self._outliers.probe(self._context.now_ms) if queue.tracked_frames else None
        lane = None if index is None else self.lanes.get(index)
        if lane is not None and lane.may_send:
            self._send(lane, queue, records_max=1)

    def _full_or_due(self, queue: EdgeQueue, lane: LaneProducer) -> bool:
        options = self._context.options
        if (
            (not lane.retained and not self._context.saves_turns(queue.records))
            or queue.records >= lane.frame_records(self.balancer.frame_records)
            or queue.bytes >= options.frame_bytes
        ):
            return True
        due = lane.sent_ms + self._context.linger_ms(lane.outstanding_records)
        if due <= self._context.now_ms:
            return True
        if self._linger is None:
            self._linger = self._context.timers.at(due, self._lingered)
        return False

    def _lingered(self) -> None:
        self._linger = None
        self._context.touch(self._owner)

    def _send(self, lane: LaneProducer, queue: EdgeQueue, records_max: int | None = None) -> None:
        options = self._context.options
        tracked_frames: list[TrackedFrame] = []
        records = size = 0
        records_max = records_max or lane.frame_records(self.balancer.frame_records)
        if queue.tracked_frames[0].frame.count > records_max:
            queue.cut_first(records_max)
        while queue.tracked_frames:
            frame = queue.tracked_frames[0].frame
            full = (
                records + frame.count > records_max or size + len(frame.body) > options.frame_bytes
            )
            if tracked_frames and (full or frame.attempt != tracked_frames[0].frame.attempt):
                break
            if tracked_frames and self.ordered and tracked_frames[0].tried:
                break  # A record on trial is sent alone.
            tracked = queue.pop()
            if tracked.abandoned and not self.ordered:
                self._forget(tracked)
                continue
            tracked_frames.append(tracked)
            records += frame.count
            size += len(frame.body)
        queue.since_ms = self._context.now_ms
        if not tracked_frames:
            return
        link = self._carrier.link_of(lane)
        now_ms = self._context.now_ms
        if lane.stale and now_ms >= lane.marked_ms + MARKS_MS:
            bundle = self._context.bundle(link)
            bundle.stable += [StableMark(origin, below) for origin, below in lane.stale.items()]
            lane.stale.clear()
            lane.marked_ms = now_ms
        frame = lane.keep(merge_tracked(tracked_frames), now_ms).frame
        self._context.send_frame(link, frame)
        if len(self.lanes) > 1 and not self.ordered:
            if self._split is not None and frame.attempt == 1:
                self._split.sent(lane.target.index, frame.rows, self._context.chance)
            if lane.target.index in self._stable_lanes:
                self.balancer.sent(lane, frame)

    def _forget(self, tracked: TrackedFrame) -> None:
        self._context.budget.bytes -= len(tracked.frame.body)
        tracked.release()
