"""Periodic rounds that compute the watermarks of an engine's instances and send them on.

On the data path a partition only records one event time per batch. All other work happens here, at
most once per `watermark_interval_ms`. A round updates the source partitions that have changed
(`source_watermark`), computes each instance's watermark from its inputs, and sends it on the lanes
that do not have it yet. It is resent if a lane's link has changed.

The table determines an instance's inputs: one per producer instance, whether or not that has
reported yet. When an instance moves, its last watermark holds until its new owner reports. When a
partition moves to another instance, or an instance is removed, the last watermark holds for
`watermark_handover_ms`; by then the new owner has reported that it waits for the partition. A
source instance that replaces another cannot know which partitions its predecessor last gave away,
so it waits for the same time. Rounds pause while there are no events and every source is idle,
except to advance the time that the silence of a live source implies.

A windowed stage may still emit results that are older than its watermark. Its consumers therefore
get its emitted watermark (`emitted_watermark`), or they would treat those results as late. A stage
is windowed if its service handles the end of input, or once a response has reported an emitted
watermark.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from dataclasses import replace
from itertools import chain

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sidecar.core.account.statistics import StageWatermark
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.event_time.watermark import UNKNOWN, Flow, Inputs, Watermark
from conveyor_sidecar.core.lanes.lane_acceptor import LaneAcceptor
from conveyor_sidecar.core.lanes.links import Links
from conveyor_sidecar.core.messages import LaneWatermark
from conveyor_sidecar.core.source.reader import Reader
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import InstanceKey, Table
from conveyor_sidecar.core.timers import Timer

_PREDECESSOR = ""
"""A pseudo-input for the instance's previous owner, which is waited for like a removed input."""
_Told = dict[int, tuple[str, Watermark, int | None]]
"""By lane, the link and the watermark that were last sent, with its `silent_us`."""


class WatermarkRounds:
    """The watermarks of all instances of one engine.

    Args:
        context: The engine's context.
        links: The links of outgoing lanes.
        lane_acceptor: The incoming lanes.
        readers: The engine's source instances.
        runners: Its other instances.
    """

    def __init__(
        self,
        context: EngineContext,
        links: Links,
        lane_acceptor: LaneAcceptor,
        readers: Mapping[InstanceKey, Reader],
        runners: Mapping[InstanceKey, Runner],
    ) -> None:
        self._context = context
        self._links = links
        self._lane_acceptor = lane_acceptor
        self._readers = readers
        self._runners = runners
        self._inputs: dict[InstanceKey, Inputs] = {}
        self._producers: dict[InstanceKey, set[Hashable]] = {}
        self._revision = -1
        self._told: _Told = {}
        self._silence: Timer | None = None
        self._timer: Timer | None = None

    def wake(self) -> None:
        """Schedule a round unless one is pending."""
        if self._timer is None:
            due = self._context.now_ms + self._context.options.watermark_interval_ms
            self._timer = self._context.timers.at(due, self._round)

    def hear(self, link: str, said: LaneWatermark) -> None:
        """Record a producer's watermark."""
        lane = self._lane_acceptor.lane(link, said.lane)
        if lane is not None:
            place = lane.name.edge, lane.name.producer.number
            self._inputs.setdefault(lane.name.consumer, Inputs()).hear(place, said.watermark)
            if (runner := self._runners.get(lane.name.consumer)) is not None:
                runner.incoming_lanes.interrupted.discard(place)
            self.wake()

    def statistics(self) -> dict[tuple[str, str], StageWatermark]:
        """Return each stage's local watermark, and the partition that holds a source back."""
        stages: dict[tuple[str, str], Inputs] = {}
        for key, inputs in self._inputs.items():
            stages.setdefault(key[:2], Inputs()).hear(key, inputs.watermark)
        return {place: self._of_stage(instances) for place, instances in stages.items()}

    def _of_stage(self, instances: Inputs) -> StageWatermark:
        found = StageWatermark(instances.advance())
        slowest = instances.holder
        reader = self._readers.get(slowest) if isinstance(slowest, InstanceKey) else None
        if reader is not None:
            found.holder = str(self._inputs[reader.key].holder or "")
            partition = reader.partitions.get(found.holder)
            if partition is not None:
                found.quiet_ms = reader.watermark.quiet_ms(partition, self._context.now_ms)
        return found

    def _round(self) -> None:
        self._timer = None
        table = self._lane_acceptor.table
        renewed = table.revision != self._revision
        if renewed:
            self._revision = table.revision
            self._producers = {key: _producers(table, key) for key in self._runners}
        parts: dict[InstanceKey, Reader | Runner] = {**self._readers, **self._runners}
        known, self._inputs = self._inputs, {}
        for key in parts:
            self._inputs[key] = known.get(key) or Inputs()
        for key, reader in self._readers.items():
            begins = key not in known
            if renewed or begins:
                self._assign(table, reader, begins)
            inputs, now_ms = self._inputs[key], self._context.now_ms
            reader.watermark.look(inputs, reader.stage.watermark, now_ms, reader.blocked)
            inputs.give_up(now_ms)
        for key, runner in self._runners.items():
            lanes = {
                (lane.name.edge, lane.name.producer.number) for lane in runner.incoming_lanes.lanes
            }
            self._expect(self._inputs[key], self._producers.get(key, set()) | lanes)
            runner.incoming_lanes.interrupted.intersection_update(self._producers.get(key, ()))
        told, self._told = self._told, {}
        for part in parts.values():
            present = self._advance(table, part)
            if isinstance(part, Runner) and (part.stage.has_windows or part.given_out.is_reported):
                present = _given_out(part, present)
            self._tell(part, present, told)
        for key in self._context.watermarks.keys() - parts.keys():
            del self._context.watermarks[key]
        active = [self._inputs[key].present.flow is Flow.ACTIVE for key in self._readers]
        if any(active) or any(inputs.leaving for inputs in self._inputs.values()):
            self.wake()  # Idle timeouts and grace periods expire without an event.

    def _advance(self, table: Table, part: Reader | Runner) -> Watermark:
        """Set the watermark of an instance's calls, and return the combination of its inputs."""
        inputs, watermarks = self._inputs[part.key], self._context.watermarks
        times = [inputs.advance().time_us, watermarks.get(part.key)]
        present = inputs.present
        if present.flow is Flow.IDLE:
            present = replace(present, silent_us=self._silent_us(table, part))
        is_followed = isinstance(part, Runner) and part.ticks.advances_when_idle
        if is_followed and present.silent_us != HIGHEST_WATERMARK_US:
            times.append(present.silent_us)
        watermarks[part.key] = max([one for one in times if one is not None], default=None)
        if isinstance(part, Runner):
            part.ticks.advance(watermarks[part.key])
        return present

    def _silent_us(self, table: Table, part: Reader | Runner) -> int | None:
        """Return an idle instance's `Watermark.silent_us`, and schedule its next update."""
        if isinstance(part, Runner):
            silent_us = self._inputs[part.key].silent_us
            return silent_us if silent_us is None or _is_fed(table, part.key) else None
        silent_us = part.watermark.silent_us(part.stage.watermark, self._context.now_ms)
        if silent_us not in (None, HIGHEST_WATERMARK_US) and self._silence is None:
            self._silence = self._context.timers.at(
                part.watermark.silent_due_ms, self._silence_is_due
            )
        return silent_us

    def _silence_is_due(self) -> None:
        self._silence = None
        self.wake()

    def _assign(self, table: Table, reader: Reader, begins: bool) -> None:
        """Set a source's inputs to the partitions that the table assigns to it."""
        inputs = self._inputs[reader.key]
        pipeline = table.pipelines.get(reader.key.pipeline)
        assigned = pipeline.partitions_of(reader.key) if pipeline is not None else {}
        if begins and not (assigned and all(one.from_start for one in assigned.values())):
            inputs.expect([_PREDECESSOR])
        self._expect(inputs, assigned)
        for name, one in assigned.items():
            if one.finished and name not in reader.partitions:
                inputs.hear(name, Watermark(None, Flow.FINISHED))

    def _expect(self, inputs: Inputs, names: Collection[Hashable]) -> None:
        inputs.expect(names, self._context.now_ms, self._context.options.watermark_handover_ms)

    def _tell(self, part: Reader | Runner, watermark: Watermark, told: _Told) -> None:
        """Send a watermark on the lanes that do not have it yet."""
        for lane in part.out_edges.lanes:
            if lane.ready:
                link = self._links.link_of(lane)
                self._told[lane.number] = link, watermark, watermark.silent_us
                if told.get(lane.number) != self._told[lane.number]:
                    said = LaneWatermark(lane.number, watermark)
                    self._context.bundle(link).watermarks.append(said)


def _given_out(runner: Runner, present: Watermark) -> Watermark:
    """Return the watermark for a windowed stage's consumers, held back by pending results."""
    given_out = runner.given_out
    # A restarted source reports no watermark until it has had time to redeliver its records.
    is_recovering = present == UNKNOWN or runner.incoming_lanes.interrupted
    if runner.ticks.are_known and not is_recovering:
        received = (ack for lane in runner.incoming_lanes.lanes for ack in lane.open.values())
        given_out.look(chain(received, runner.ticks.custody.readings))
    emits_at_end = runner.stage.has_windows and not runner.end_of_input.has_ended
    if present.flow is Flow.FINISHED and not emits_at_end:
        return present
    flow = Flow.ACTIVE if present.flow is Flow.FINISHED else present.flow
    until_us = given_out.until_us or None
    return Watermark(until_us, flow, until_us if flow is Flow.IDLE else None)


def _is_fed(table: Table, consumer: InstanceKey) -> bool:
    """Return whether every upstream stage has an instance. One without is unavailable, not idle."""
    pipeline = table.pipelines[consumer.pipeline]
    running = {instance.stage for instance in pipeline.instances}
    return all(one.producer in running for one in pipeline.edges if one.consumer == consumer.stage)


def _producers(table: Table, consumer: InstanceKey) -> set[Hashable]:
    """Return a consumer's producer instances as (edge, instance number) pairs."""
    pipeline = table.pipelines[consumer.pipeline]
    return {
        (edge.name, instance.index)
        for edge in pipeline.edges
        if edge.consumer == consumer.stage
        for instance in pipeline.instances
        if instance.stage == edge.producer
    }
