"""Worlds in which one stage has a canary, beside all their other faults.

The canary fails some or all of its calls in every way that a service can. It is rolled back or, if
it is healthy, promoted. The ledger makes no allowance for it: it may cause no dead letter, no
duplicate and no reordering.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Event,
    Failure,
    FailureKind,
    Outputs,
)
from conveyor_sidecar.core.table import Slow, Table
from sidecar_harness.handovers import HEARTBEAT_MS
from sidecar_harness.ledger import Ledger
from sidecar_harness.router import PIPELINE, Router
from sidecar_harness.scenario import Scenario
from sidecar_harness.services import Report
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.world import World

CANARY_SEEDS = range(1_007, 2**63, 11)
INDEX = 9
"""The canary's instance number, above those that scaling uses."""
_CALL_FAILURES = (CallFailureKind.ERROR, CallFailureKind.GARBAGE, CallFailureKind.TOO_LARGE)


class CanaryRouter(Router):
    """Routers that add a canary, change its share, and end its trial."""

    def __init__(self, world: World, ledger: Ledger, boots: dict[str, int]) -> None:
        super().__init__(world, ledger, boots)
        self._chance = Random(f"canary {self._scenario.seed}")
        eligible = [one for one in self.stages if _is_eligible(self._scenario, one)]
        self._key = (self._chance.choice(eligible or [""]), INDEX)
        self._failure_rate = self._chance.choice((0, 0.1, 0.5, 1))
        self._share = 0.0
        self._is_promoted = False
        self._sidecars: dict[str, SimSidecar] = {}
        self._publish: Callable[[], None] = lambda: None

    def begin(self, sidecars: dict[str, SimSidecar], publish: Callable[[], None]) -> None:
        """Start the canary, if a stage can have one, and schedule its verdict."""
        if not self._key[0]:
            return
        self._sidecars, self._publish = sidecars, publish
        for one in sidecars.values():
            one.host.call = partial(self._call, one.host.call)  # type: ignore[method-assign]
        self._place(*self._key, self._chance.choice(sorted(sidecars)))
        verdict_ms = self._chance.randint(50, self._scenario.storm_ms)
        for at_ms in (0, verdict_ms // 2):
            self._world.after(at_ms, partial(self._set_share, self._chance.choice((0.2, 0.5, 1))))
        self._world.after(verdict_ms, self._judge)

    def table(self, sidecar: str) -> Table:
        """Mark the canary in a sidecar's table."""
        table = super().table(sidecar)
        if self._is_promoted or self._key not in self._instances:
            return table
        pipeline = table.pipelines[PIPELINE]
        stage = replace(pipeline.stages[self._key[0]], trial=1, canary_share=self._share)
        instances = tuple(replace(one, canary=one.index == INDEX) for one in pipeline.instances)
        stages = {**pipeline.stages, stage.name: stage}
        return replace(
            table, pipelines={PIPELINE: replace(pipeline, stages=stages, instances=instances)}
        )

    def runs(self, stage: str) -> list[str]:
        """The sidecars that run a stage's stable instances."""
        placed = self._instances.values()
        return [one.sidecar_id for one in placed if one.stage == stage and one.index != INDEX]

    def staying(self, stage: str) -> list[int]:
        """Return the stable instances that are not draining."""
        return [index for index in super().staying(stage) if index != INDEX]

    def take_away(self, key: tuple[str, int]) -> None:
        """Remove a drained or dead instance. A stage never depends on its canary."""
        if key != self._key:
            super().take_away(key)
            return
        del self.leaving[key], self._instances[key]
        self.revision += 1

    def _set_share(self, share: float) -> None:
        self._share = share
        self.revision += 1
        self._world.say(f"the canary {self._key} has the share {share}")
        self._publish()

    def _judge(self) -> None:
        self._is_promoted = not self._failure_rate
        self._set_share(0)
        if self._failure_rate and self._key in self._instances:
            self.let_leave([self._key], [])
            self._await_release()

    def _await_release(self, is_released: bool = False) -> None:
        if (revision := self.leaving.get(self._key)) is None:
            return
        if is_released:
            self.take_away(self._key)
            self._publish()
            return
        host = self._sidecars[self.host_of(self._key)]
        is_released = host.has_released(PIPELINE, str(INDEX), revision, self._key[0])
        wait_ms = HEARTBEAT_MS + self._scenario.latency_ms
        self._world.after(wait_ms, partial(self._await_release, is_released))

    def _call(
        self, serve: Callable[[CallService, Report], None], call: CallService, report: Report
    ) -> None:
        is_canary = call.instance.number == INDEX and call.frame.count
        if is_canary and self._chance.random() < self._failure_rate:
            wait_ms = self._chance.randint(1, 1 + self._scenario.service_ms)
            self._world.after(wait_ms, partial(report, self._failure(call)))
        else:
            serve(call, report)

    def _failure(self, call: CallService) -> Event:
        if self._chance.random() < 0.3:
            return CallFailed(call.call_id, self._chance.choice(_CALL_FAILURES), "a bug")
        kinds = (FailureKind.RETRY, FailureKind.REJECT, FailureKind.BUSY, FailureKind.NOT_BEGUN)
        failures = [
            Failure(at, self._chance.choice(kinds), "a bug") for at in range(call.frame.count)
        ]
        return CallFinished(call.call_id, Outputs(b"", b"", ()), tuple(failures))


def _is_eligible(plan: Scenario, stage: str) -> bool:
    """Whether a manifest may give the stage a canary."""
    edges = [f"{one.name}>{stage}" for one in plan.stages.values() if stage in one.targets]
    is_ordered_sink = plan.stages[stage].kind == "sink" and any(one in plan.orders for one in edges)
    is_lossy = any(plan.slow.get(one) in (Slow.DROP, Slow.DEAD_LETTER) for one in edges)
    return not (is_ordered_sink or is_lossy)
