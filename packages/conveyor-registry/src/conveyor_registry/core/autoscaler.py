"""Computes how many replicas a stage needs, from its utilization and backlog.

Neither figure is enough alone. Sidecars send smaller batches when there is less to do, so a service
with a fixed cost per call looks busy at any load. A backlog also builds up behind a hot key, where
more replicas would be idle. The number therefore rises only if the stage is both busy and behind.

The machine has no clock. Only measured time counts, so an outage or a pause never brings a
scale-down closer, and frequent checkpoints do not prevent one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import ceil
from statistics import fmean

from conveyor_registry.model.scaling import AutoscalePolicy

BEHIND_S = 10
"""A stage is behind if its backlog takes this long to process, even without backpressure."""
STEP = 2
"""The largest factor by which one decision changes the number of replicas."""
_MOSTLY = 0.5


@dataclass(frozen=True, slots=True)
class LoadSample:
    """The load of a stage over a period in which all its replicas reported.

    Attributes:
        duration_ms: The length of the period.
        replicas: The number of replicas.
        utilization: The mean fraction of the time for which their handlers were busy.
        rate: The records per second that the stage completed.
        backlog: The records that wait on the stage's incoming edges.
        is_saturated: Whether upstream stages wait for its credit.
        is_backpressured: Whether it waits for the credit of a downstream stage.
        held_by: What else limits its throughput regardless of the number of replicas.
        busiest: The highest utilization of a replica, if ordering ties records to replicas.
        unread: The stage's share of its sources' backlog. Another stage may be the cause of it.
    """

    duration_ms: int
    replicas: int
    utilization: float
    rate: float
    backlog: float = 0
    is_saturated: bool = False
    is_backpressured: bool = False
    held_by: str = ""
    busiest: float = 0
    unread: float = 0

    def seconds_for(self, records: float) -> float:
        """Return the time that records take to process. The rate is 0 during a long call."""
        return records / max(self.rate, 1_000 / self.duration_ms)

    @property
    def is_behind(self) -> bool:
        """Whether records arrive faster than the stage processes them."""
        return self.is_saturated or self.seconds_for(self.backlog) >= BEHIND_S


class Autoscaler:
    """The desired replicas of one stage.

    Attributes:
        policy: The stage's policy. It may be replaced between samples.
        desired: The number of replicas, or None until a whole window has been measured.
        load: The summary of the last whole window.
        is_capped: Whether the stage is behind and needs more than the maximum.
    """

    def __init__(self, policy: AutoscalePolicy) -> None:
        self.policy = policy
        self.desired: int | None = None
        self.load: LoadSample | None = None
        self.is_capped = False
        self._window: list[LoadSample] = []
        self._surplus_ms = 0
        self._surplus_peak = 0
        """The most replicas that were needed during `_surplus_ms`."""

    def observe(self, sample: LoadSample) -> None:
        """Add a sample, and decide if it completes a window."""
        if self._window and self._window[0].replicas != sample.replicas:
            self._window.clear()
        self._window.append(sample)
        if sum(one.duration_ms for one in self._window) >= self.policy.window_ms:
            self.load, self._window = _summary(self._window), []
            self.desired = max(self.policy.min, min(self._decide(self.load), self.policy.max))

    def _decide(self, load: LoadSample) -> int:
        policy, desired = self.policy, self.desired or load.replicas
        busy = load.replicas * max(load.utilization, load.busiest)
        backlog_s = load.seconds_for(load.backlog + load.unread) if load.is_behind else 0
        work = busy * (1 + backlog_s * 1_000 / policy.catch_up_ms)
        needed = ceil(work / policy.utilization)
        grows = load.is_behind and not load.held_by and load.utilization >= policy.utilization
        self.is_capped = grows and needed > policy.max and load.replicas >= policy.max
        if grows:
            desired = max(desired, min(needed, STEP * load.replicas))
        elif needed < desired and not load.is_behind and not load.held_by:
            self._surplus_ms += load.duration_ms
            self._surplus_peak = max(self._surplus_peak, needed)
            if self._surplus_ms < policy.scale_down_after_ms:
                return desired
            desired = max(self._surplus_peak, ceil(desired / STEP))
        self._surplus_ms = self._surplus_peak = 0
        return desired


def _summary(window: list[LoadSample]) -> LoadSample:
    durations = [one.duration_ms for one in window]

    def mean(figure: Callable[[LoadSample], float]) -> float:
        return fmean(map(figure, window), durations)

    held_by = next((one.held_by for one in reversed(window) if one.held_by), "")
    if not held_by and mean(lambda one: one.is_backpressured) >= _MOSTLY:
        held_by = "downstream backpressure"
    return LoadSample(
        duration_ms=sum(durations),
        replicas=window[-1].replicas,
        utilization=mean(lambda one: one.utilization),
        rate=mean(lambda one: one.rate),
        backlog=window[-1].backlog,
        unread=window[-1].unread,
        is_saturated=mean(lambda one: one.is_saturated) >= _MOSTLY,
        held_by=held_by,
        busiest=mean(lambda one: one.busiest),
    )
