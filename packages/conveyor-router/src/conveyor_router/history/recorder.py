"""Turns the heartbeats that the leader receives into points of the history.

Counters are compared only between two heartbeats of one boot, so a restart or a new leader causes
no spike. The increase is spread over the time between them, so the rates do not depend on how
heartbeats align with steps.

A step is closed when every sidecar has reported past its end, or has had enough time to. A pipeline
gets a point only if all of its sidecars covered the step, because a partial sum would look like a
drop in throughput.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from conveyor_grpc.convert.latency import latency_of
from conveyor_grpc.wire.sidecar_pb2 import DeadLetterCount, SidecarHeartbeatRequest, StageCounters
from conveyor_raft.router import InstanceAssignment, RouterState
from conveyor_registry import parsed_pipeline
from conveyor_router.history.series import GAUGES, HOUR_STEP_MS, RATES
from conveyor_router.history.store import PIPELINES_MAX, HistoryStore, Mark

WAIT_MAX_MS = 300_000
"""The limit on how long a step waits for heartbeats, however long the lease is."""
STORED_MAX = 75
"""The number of points that one call of `advance` stores, so that it never blocks for long."""

_ZERO = StageCounters()


@dataclass(slots=True)
class _Boot:
    """The period that one boot of a sidecar has reported on, and its last heartbeat."""

    first_ms: int
    last_ms: int
    uptime_ms: int = 0
    stages: Mapping[tuple[str, str], StageCounters] = field(default_factory=dict)
    dead_letters: Sequence[DeadLetterCount] = ()
    has_left: bool = False


@dataclass(slots=True)
class _Tally:
    """One pipeline in an open step. Instances and gauges are those at the start of the step."""

    instances: Sequence[InstanceAssignment] = ()
    gauges: Sequence[float] = (math.nan,) * len(GAUGES)
    counts: list[float] = field(default_factory=lambda: [0.0] * len(RATES))
    latency: defaultdict[int, float] = field(default_factory=lambda: defaultdict(float))


class Recorder:
    """Measures all pipelines during one leadership. All times are Unix time.

    Args:
        store: Receives the points.
        lease_ms: The sidecars' lease, within which each sends a heartbeat.
    """

    def __init__(self, store: HistoryStore, lease_ms: int) -> None:
        self.wait_ms = min(lease_ms, WAIT_MAX_MS)
        self._store = store
        self._boots: dict[tuple[str, str], _Boot] = {}
        self._open: dict[int, defaultdict[str, _Tally]] = {}
        self._unstored: deque[Callable[[], None]] = deque(maxlen=4 * PIPELINES_MAX)

    def restart(self) -> None:
        """Discard all measurements in progress, after a change of leader or a jump of the clock."""
        self._boots.clear()
        self._open.clear()
        self._unstored.clear()

    def take(self, heartbeat: SidecarHeartbeatRequest, state: RouterState, now_ms: int) -> None:
        """Count what a sidecar has done since its previous heartbeat."""
        self._open_step(state, now_ms)
        key, uptime_ms = (heartbeat.sidecar_id, heartbeat.boot_id), heartbeat.uptime_ms
        stages = {(one.pipeline, one.stage): one for one in heartbeat.stages}
        boot = self._boots.get(key)
        if boot is None:
            is_new = 0 < uptime_ms <= self.wait_ms  # Otherwise this heartbeat is only a baseline.
            boot = self._boots[key] = (
                _Boot(0, now_ms - uptime_ms) if is_new else _Boot(now_ms, now_ms, stages=stages)
            )
        if uptime_ms < boot.uptime_ms:
            return  # A later heartbeat overtook it.
        start_ms = min(boot.last_ms, now_ms - 1)
        shares = [
            (tallies, overlap_ms / (now_ms - start_ms))
            for step, tallies in self._open.items()
            if (overlap_ms := min(now_ms, _end(step)) - max(start_ms, _end(step - 1))) > 0
        ]
        for (pipeline, stage), counters in stages.items():
            before = boot.stages.get((pipeline, stage), _ZERO)
            if counters != before and pipeline in state.pipelines:
                into = [(tallies[pipeline], share) for tallies, share in shares]
                _count(before, counters, _kind(state, pipeline, stage), into)
        boot.last_ms, boot.uptime_ms = now_ms, uptime_ms
        boot.stages, boot.dead_letters = stages, heartbeat.dead_letters

    def leave(self, sidecar_id: str, boot_id: str) -> None:
        """Note that a sidecar shut down gracefully, so that its last heartbeat is complete."""
        if boot := self._boots.get((sidecar_id, boot_id)):
            boot.has_left = True

    def advance(self, state: RouterState, now_ms: int) -> None:
        """Open the current step and close the due ones. Call it several times a second."""
        self._open_step(state, now_ms)
        heard = [boot.last_ms for boot in self._boots.values() if not boot.has_left]
        if any((name, one.boot_id) not in self._boots for name, one in state.sidecars.items()):
            heard.append(0)
        closed_ms = max(min(heard, default=now_ms), now_ms - self.wait_ms)
        for step in sorted(step for step in self._open if _end(step) <= closed_ms):
            for pipeline, tally in self._open.pop(step).items():
                self._close(step, pipeline, tally)
        for _ in range(min(len(self._unstored), STORED_MAX)):
            self._unstored.popleft()()
        oldest_ms = _end(min(self._open) - 2) - self.wait_ms
        self._boots = {key: boot for key, boot in self._boots.items() if boot.last_ms >= oldest_ms}

    def _open_step(self, state: RouterState, now_ms: int) -> None:
        step = now_ms // HOUR_STEP_MS
        if step in self._open:
            return
        current = [self._boots.get((name, one.boot_id)) for name, one in state.sidecars.items()]
        letters: defaultdict[str, int] = defaultdict(int)
        for boot in filter(None, current):
            for held in boot.dead_letters:
                letters[held.pipeline] += held.records
        tallies = self._open[step] = defaultdict(_Tally)
        for pipeline in state.pipelines.keys() & self._store.pipelines.keys():
            tally = tallies[pipeline] = _Tally(tuple(state.instances_of(pipeline)))
            if (sources := self._sources(state, tally.instances)) is not None:
                backlogs = [one.backlog for one in sources if one.HasField("backlog")]
                # An unavailable sidecar may hold the dead letters of a stopped pipeline.
                is_counted = tally.instances or (current and all(current))
                tally.gauges = (
                    sum(backlogs) if backlogs else math.nan,
                    sum(one.open_records for one in sources),
                    letters[pipeline] if is_counted else math.nan,
                    max((one.oldest_open_ms for one in sources), default=0) or math.nan,
                )

    def _sources(
        self, state: RouterState, instances: Sequence[InstanceAssignment]
    ) -> list[StageCounters] | None:
        """Return the latest counters of a pipeline's sources, or None if any are unknown."""
        found = {}
        for one in instances:
            boot = self._boots.get((one.sidecar_id, one.boot_id))
            if boot is None or (one.pipeline_id, one.stage) not in boot.stages:
                return None
            if _kind(state, one.pipeline_id, one.stage) == "Source":
                found[one.sidecar_id, one.stage] = boot.stages[one.pipeline_id, one.stage]
        return list(found.values())

    def _close(self, step: int, pipeline: str, tally: _Tally) -> None:
        history = self._store.pipelines.get(pipeline)
        if history is None or _end(step) <= history.created_ms:
            return
        is_covered = True
        for one in tally.instances:
            boot = self._boots.get((one.sidecar_id, one.boot_id))
            if boot is not None and boot.last_ms < _end(step) and not boot.has_left:
                text = f"Sidecar {one.sidecar_id} stopped reporting"
                history.outages.add([Mark(boot.last_ms, text)])
                is_covered = False
            elif boot is None or boot.first_ms > _end(step - 1):
                is_covered = False
            else:
                is_covered &= (pipeline, one.stage) in boot.stages
        if is_covered:
            rates = [count * 1_000 / HOUR_STEP_MS for count in tally.counts]
            figures = [*rates, *tally.gauges]
            self._unstored.append(partial(history.add, step, figures, tally.latency))


def _end(step: int) -> int:
    return (step + 1) * HOUR_STEP_MS


def _kind(state: RouterState, pipeline: str, stage: str) -> str:
    """Return a stage's kind, or an empty string if it was removed from the pipeline."""
    stages = parsed_pipeline(state.pipelines[pipeline].manifest).stages
    return next((one.kind.value for one in stages if one.id == stage), "")


def _count(
    before: StageCounters, now: StageCounters, kind: str, into: Sequence[tuple[_Tally, float]]
) -> None:
    """Add a share of the increase of a stage's counters to each tally."""
    increases = (
        now.records_in - before.records_in if kind == "Source" else 0,
        now.records_out - before.records_out if kind == "Sink" else 0,
        now.retried - before.retried,
        now.calls_failed - before.calls_failed,
        now.dead_lettered - before.dead_lettered,
    )
    for place, increase in enumerate(increases):
        if increase > 0:
            for tally, share in into:
                tally.counts[place] += increase * share
    if kind == "Source":
        earlier = latency_of(before.latency)
        for bound, records in latency_of(now.latency).items():
            if (increase := records - earlier.get(bound, 0)) > 0:
                for tally, share in into:
                    tally.latency[bound] += increase * share
