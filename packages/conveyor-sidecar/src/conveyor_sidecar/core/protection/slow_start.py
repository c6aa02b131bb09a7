"""Raises the share of a new, restarted or reinstated instance gradually."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.balancing import LaneBalancer
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.table import Edge, Instance, Order, Pipeline

FACTOR_MIN = 0.1


class SlowStart:
    """One producer's view of how long each consumer has been serving.

    The initial consumers count as warm, since the producer may be what is new, as after a pause.
    """

    def __init__(self, context: EngineContext, balancer: LaneBalancer) -> None:
        self._context = context
        self._balancer = balancer
        self._window_ms = 0
        self._serving: dict[int, object] = {}
        self._cold: dict[int, int | None] = {}
        """When each cold instance began to serve, or None if it has yet to."""

    def update(self, window_ms: int, consumers: Iterable[Instance]) -> None:
        """Note the instances that are new or have another process."""
        before, self._window_ms = self._serving, window_ms
        self._serving = {
            one.index: (one.place, one.service_id) for one in consumers if not one.deserted
        }
        for index in self._cold.keys() - self._serving.keys():
            del self._cold[index]
            self._balancer.ramp(index, 1)
        for index, process in self._serving.items():
            if before and before.get(index) != process:
                self._cold[index] = None

    def advance(self, lanes: Mapping[int, LaneProducer], ejected: Collection[int]) -> None:
        """Give the balancer the current factor of each cold instance."""
        now_ms = self._context.now_ms
        self._cold.update(dict.fromkeys(ejected))
        for index, since_ms in list(self._cold.items()):
            if since_ms is None and index in lanes and lanes[index].ready and index not in ejected:
                self._cold[index] = now_ms
            served_ms = 0 if since_ms is None else now_ms - since_ms
            self._balancer.ramp(index, max(FACTOR_MIN, served_ms / self._window_ms))
            if served_ms >= self._window_ms:
                del self._cold[index]

    def report(self, edge: Edge) -> PolicyReport:
        """Describe the slow start on an edge."""
        warm_ms = self._context.now_ms - self._window_ms
        cold = sum([since_ms is None or since_ms > warm_ms for since_ms in self._cold.values()])
        state, message = "warm", "all instances are warm"
        if edge.order is not Order.NONE:
            state, message = "inactive", "slow start does not apply to an ordered edge"
        elif cold:
            state, message = "warming", "new instances get a reduced share"
        return PolicyReport(
            policy="slowStart",
            state=state,
            message=message,
            subject=f"{edge.producer}->{edge.consumer}",
            peaks={"warming_instances": cold},
        )


def updated_slow_start(
    context: EngineContext,
    current: SlowStart | None,
    balancer: LaneBalancer,
    pipeline: Pipeline,
    edge: Edge,
) -> SlowStart | None:
    """Return an edge's slow start under a new table, or None if it has none."""
    window_ms = pipeline.stages[edge.consumer].slow_start_ms
    if window_ms:
        current = current or SlowStart(context, balancer)
        is_unordered = edge.order is Order.NONE
        current.update(window_ms, pipeline.instances_of(edge.consumer) if is_unordered else ())
        return current
    if current is not None:
        current.update(0, ())
    return None
