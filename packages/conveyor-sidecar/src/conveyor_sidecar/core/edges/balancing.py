"""Load balancing: choosing the lane that gets the next frame of an unordered edge.

The candidates are narrowed in this order: standby instances (weight 0), slow start, stragglers,
zones, and the stage's strategy. The edge waits for a lane in preference to others only while that
lane is *live*, so an unavailable instance cannot stall it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from conveyor_registry.core.strategies import best, charge, next_in_turn, with_spillover
from conveyor_registry.model.load_balancing import LoadBalancing, Strategy
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.stragglers import HORIZON_MIN_MS, LaneMeter, limit_stragglers
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.table import Edge, Instance, InstanceKey, Pipeline
from conveyor_sidecar.core.timers import Timer

STALLED_MS = 5_000
"""A lane that can take no records and has acknowledged none for this long is not waited for."""
_RECHECK_MS = 250
_SPILL_REPORT_MS = 10_000
_DEFAULT = LoadBalancing()


@dataclass(slots=True)
class _Ramp:
    """An instance in slow start: its factor, and the rows that it has received above its share."""

    factor: float = 1
    excess: float = 0


class LaneBalancer:
    """Divides the records of one edge among its lanes, at one producer.

    Args:
        context: The engine's context.
        owner: The part to settle when a lane is no longer worth waiting for.

    Attributes:
        key_weights: The weights by which an ordered edge hashes its keys, or None for modulo.
        frame_records: The maximum size of the frame for which a lane was just chosen.
    """

    def __init__(self, context: EngineContext, owner: Part) -> None:
        self.key_weights: dict[int, int] | None = None
        self.frame_records = context.options.frame_records
        self._context = context
        self._owner = owner
        self._strategy = Strategy.LEAST_LOADED
        self._is_strict = False
        """Whether the edge waits for the lane whose turn it is."""
        self._consumers: dict[int, Instance] = {}
        self._tiers: list[set[int]] = []
        """The instances of the preferred zones, from the narrowest choice to the widest."""
        self._is_uniform = True
        """Whether weights, zones and the strategy leave the choice to `least_loaded`."""
        self._read_ahead = context.options.stage_records_max
        self._meters: dict[int, LaneMeter] = {}
        self._ramps: dict[int, _Ramp] = {}
        self._fastest: LaneMeter | None = None
        """The lane that stragglers yield to, if there are any."""
        self._limited_ms = 0
        self._tied: Sequence[LaneMeter] = ()
        """The lanes among which the last choice was made by turn."""
        self._recheck: Timer | None = None
        self._zone_rows = self._spilled_rows = self._spills_until_ms = 0

    def update(self, pipeline: Pipeline, edge: Edge, producer: InstanceKey) -> None:
        """Adopt the policy, the zones and the weights of a new table."""
        policy = pipeline.stages[edge.consumer].load_balancing or _DEFAULT
        consumers = {one.index: one for one in pipeline.stable_instances_of(edge.consumer)}
        weights = {index: one.weight for index, one in consumers.items()}
        if weights != {index: one.weight for index, one in self._consumers.items()}:
            self._meters.clear()
            self._fastest = None
        self._consumers = consumers
        self._ramps = {index: one for index, one in self._ramps.items() if index in consumers}
        self._read_ahead = self._context.records_max(pipeline.stages[edge.producer])
        zones = {index: one.zone for index, one in consumers.items() if one.weight}
        listed = {index for index in zones if zones[index] in (policy.zones or ())} or set(zones)
        producers = () if policy.prefer_own_zone is False else pipeline.instances_of(edge.producer)
        own_zone = [one.zone for one in producers if one.index == producer.number and one.zone]
        own = {index for index in listed if zones[index] in own_zone}
        self._tiers = [tier for tier in (own, listed) if 0 < len(tier) < len(zones)]
        hashes = policy.strategy is Strategy.CONSISTENT_HASH
        self.key_weights = {index: weights[index] for index in listed} if hashes else None
        default = Strategy.WEIGHTED if len({*weights.values()} - {0}) > 1 else Strategy.LEAST_LOADED
        self._strategy = default if hashes else policy.strategy or default
        self._is_strict = policy.strategy is Strategy.WEIGHTED
        self._is_uniform = len(consumers) < 2 or (
            self._strategy is Strategy.LEAST_LOADED
            and not self._tiers
            and len({*weights.values()}) == 1
        )

    def ramp(self, instance: int, factor: float) -> None:
        """Limit an instance to a fraction of its share, for slow start. 1 lifts the limit."""
        if factor >= 1:
            self._ramps.pop(instance, None)
        elif instance in self._consumers:
            self._ramps.setdefault(instance, _Ramp()).factor = factor

    def choose(self, lanes: Collection[LaneProducer]) -> LaneProducer | None:
        """Return the lane for the next frame, or None to wait. Only `sent` advances the turns."""
        self.frame_records, self._tied = self._context.options.frame_records, ()
        if self._is_uniform and self._fastest is None and not self._ramps:
            return least_loaded(lanes)
        chosen = self._choose([self._meter(lane) for lane in lanes])
        if chosen is not None and chosen.lane.may_send:
            return chosen.lane
        if self._recheck is None and any(lane.may_send for lane in lanes):
            self._recheck = self._context.timers.at(self._context.now_ms + _RECHECK_MS, self._wake)
        return None

    def sent(self, lane: LaneProducer, frame: Frame) -> None:
        """Record a frame that a lane has just retained."""
        meter, index, now_ms = self._meter(lane), lane.target.index, self._context.now_ms
        meter.sent(frame.sequence, now_ms)
        self.frame_records = self._context.options.frame_records
        if meter in self._tied:
            charge(self._tied, meter, frame.rows)
        if self._ramps:
            total = sum([one.weight or 1 for one in self._consumers.values()])
            for ramping, ramp in self._ramps.items():
                share = ramp.factor * (self._consumers[ramping].weight or 1) / total
                ramp.excess = max(0, ramp.excess + frame.rows * ((ramping == index) - share))
        if self._tiers and index in self._tiers[0]:
            self._zone_rows += frame.rows
        elif self._tiers:
            self._spilled_rows += frame.rows
            self._spills_until_ms = now_ms + _SPILL_REPORT_MS

    def acknowledged(self, lane: LaneProducer) -> None:
        """Record that a lane has acknowledged frames."""
        now_ms = self._context.now_ms
        self._meter(lane).acknowledged(now_ms)
        if now_ms >= self._limited_ms + HORIZON_MIN_MS:
            self._limited_ms = now_ms
            recent = [
                one
                for one in self._meters.values()
                if one.limit or now_ms < one.active_ms + STALLED_MS
            ]
            self._fastest = limit_stragglers(recent, self._read_ahead, now_ms)

    def reports(self, edge: Edge) -> list[PolicyReport]:
        """Return the state of the zone preference, if it has applied to any records."""
        if not (self._zone_rows or self._spilled_rows):
            return []
        state, message = "in-zone", f"records for {edge.consumer} stay in the preferred zone"
        if self._context.now_ms < self._spills_until_ms:
            state, message = "spilling", f"records for {edge.consumer} spill over to other zones"
        elif not self._tiers:
            state, message = "inactive", f"no instance of {edge.consumer} is preferred by zone"
        counters = {"in_zone_records": self._zone_rows, "spillover_records": self._spilled_rows}
        subject = f"{edge.producer}->{edge.consumer}"
        return [PolicyReport("loadBalancing", state, message, subject=subject, counters=counters)]

    def close(self) -> None:
        """Cancel the timer."""
        if self._recheck is not None:
            self._recheck.cancel()

    def _choose(self, meters: list[LaneMeter]) -> LaneMeter | None:
        now_ms, strategy = self._context.now_ms, self._strategy
        meters = [one for one in meters if one.lane.may_send or self._is_live(one)]
        meters = [one for one in meters if self._consumers[one.lane.target.index].weight] or meters
        ahead = {index for index, ramp in self._ramps.items() if ramp.excess}
        meters = [one for one in meters if one.lane.target.index not in ahead] or meters
        limits = self._fastest in meters and not self._is_strict
        if not self._is_strict:
            meters = [
                one for one in meters if one.lane.may_send and (not limits or one.has_room(now_ms))
            ]
        for tier in self._tiers:
            meters = self._prefer(tier, meters)
        if not meters:
            return None
        tied = best(strategy, meters, now_ms)
        if strategy is Strategy.LEAST_LOADED and len({one.weight for one in tied}) == 1:
            tied = [one for one in tied if one.lane.local] or tied
        self._tied = tied
        chosen = next_in_turn(tied)
        if limits and chosen.limit:
            self.frame_records = min(
                self.frame_records, 1 + chosen.limit // 3, chosen.limit - chosen.load
            )
        return chosen

    def _prefer(self, tier: set[int], meters: list[LaneMeter]) -> list[LaneMeter]:
        """Narrow the lanes to those of a preferred zone, unless that is overloaded."""
        near = [one for one in meters if one.lane.target.index in tier]
        far = [one for one in meters if one.lane.target.index not in tier]
        if not any(one.lane.may_send for one in near):
            return far or near
        # A fast zone can hold all that the producer may read before it runs out of credit.
        if 2 * sum([one.load for one in near]) > self._read_ahead:
            return meters
        return [*with_spillover(near, far, self._context.now_ms)]

    def _is_live(self, meter: LaneMeter) -> bool:
        """Return whether a lane without credit can be expected to get some soon."""
        consumer = self._consumers[meter.lane.target.index]
        if consumer.leaving or consumer.deserted:
            return False
        is_connected = meter.lane.ready or not meter.lane.sent_records  # Or still connecting.
        return is_connected and self._context.now_ms < meter.active_ms + STALLED_MS

    def _meter(self, lane: LaneProducer) -> LaneMeter:
        index = lane.target.index
        meter = self._meters.get(index)
        if meter is None or meter.lane is not lane:
            # A lane that is rejected and reopened repeatedly must not look newly active.
            is_retry = meter is not None and meter.lane.target.place == lane.target.place
            since_ms = meter.active_ms if meter and is_retry else self._context.now_ms
            meter = self._meters[index] = LaneMeter(lane, since_ms)
            meter.weight = self._consumers[index].weight or 1
        meter.load = lane.outstanding_records
        return meter

    def _wake(self) -> None:
        self._recheck = None
        self._context.touch(self._owner)


def least_loaded(lanes: Iterable[LaneProducer]) -> LaneProducer | None:
    """Return the lane with the fewest outstanding bytes, or None if no lane may send.

    Ties go to a local lane, and then to the least recently used one.
    """
    best: LaneProducer | None = None
    for lane in lanes:
        if lane.may_send and (best is None or _load(lane) < _load(best)):
            best = lane
    return best


def _load(lane: LaneProducer) -> tuple[int, bool, int, int]:
    return lane.outstanding_bytes, not lane.local, lane.sent_ms, lane.sent_records
