"""Estimates edge throughput and stage latency from the sidecars' counters.

Individual records are not timed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse

MEASURED_S = 15.0
"""The averaging window. It is long because each sidecar reports with its own heartbeat."""
MEASURED_MIN_S = 5.0
ENDED_MIN = 10
"""The minimum number of acknowledged records for a latency estimate."""


class Figures(NamedTuple):
    """The current estimates.

    Attributes:
        rates: Records per second, by edge.
        to_the_end_s: By stage, the expected time until an arriving record and all records derived
            from it are acknowledged.
    """

    rates: Mapping[str, float]
    to_the_end_s: Mapping[str, float]


class _Counted(NamedTuple):
    at_s: float
    sent: Mapping[str, int]
    """By edge."""
    ended: Mapping[str, int]
    """By stage."""
    open: Mapping[str, int]
    """By stage."""


class FlowFigures:
    """Tracks the estimates for one pipeline while its page is open."""

    def __init__(self) -> None:
        self._counted: deque[_Counted] = deque()

    def measure(self, status: PipelineStatusResponse, now_s: float) -> Figures:
        """Add a sample of the counters, and return the current estimates."""
        opened = {one.stage: one.total.open_records for one in status.stages}
        ended = {one.stage: one.total.records_in - opened[one.stage] for one in status.stages}
        now = _Counted(now_s, {edge.edge: edge.sent for edge in status.edges}, ended, opened)
        counted = self._counted
        counted.append(now)
        while len(counted) > 1 and counted[1].at_s <= now_s - MEASURED_S:
            counted.popleft()
        past_s = now_s - counted[0].at_s
        if past_s < MEASURED_MIN_S:
            return Figures({}, {})
        endings = _differences(counted[0].ended, ended)
        return Figures(
            rates={
                e: count / past_s for e, count in _differences(counted[0].sent, now.sent).items()
            },
            to_the_end_s={
                # Little's law: the average number in flight, divided by the throughput.
                stage: sum(one.open.get(stage, 0) for one in counted)
                / len(counted)
                * past_s
                / count
                for stage, count in endings.items()
                if count >= ENDED_MIN
            },
        )


def _differences(before: Mapping[str, int], now: Mapping[str, int]) -> Mapping[str, int]:
    """Return the increase of each counter, omitting those that a sidecar restart has reset."""
    return {
        name: count - before[name]
        for name, count in now.items()
        if count >= before.get(name, count + 1)
    }
