"""Graceful shutdowns, in which work in flight is drained first.

Services stop and return, sidecars restart one at a time, and stages scale up and down. These are
not faults, so without other events no sink may see a duplicate.

An instance's last messages reach its producers before the routing table that removes it, because
that table needs a heartbeat and a round through the routers.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sidecar.core.events import Drain
from sidecar_harness.handovers import HEARTBEAT_MS
from sidecar_harness.router import INSTANCES_MAX, PIPELINE, Router
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.world import World

_LOOK_MS = 5
_TABLE_MS = 100
"""The time after which every sidecar has a new table."""


class Departures:
    """The graceful shutdowns of one world.

    Args:
        world: The clock.
        router: Removes drained instances.
        sidecars: The sidecars to drain.
        publish: Sends a new table to every sidecar.
        latency_ms: The maximum network latency.

    Attributes:
        away: The sidecar that is leaving, or whose service is. It gets no work.
    """

    def __init__(
        self,
        world: World,
        router: Router,
        sidecars: dict[str, SimSidecar],
        publish: Callable[[], None],
        latency_ms: int,
    ) -> None:
        self._world = world
        self._router = router
        self._sidecars = sidecars
        self._publish = publish
        self._heard_ms = HEARTBEAT_MS + latency_ms
        self.away = ""

    def stop_service(self) -> None:
        """Drain, stop and restart a service."""
        sidecar = self._next_one()
        if sidecar is None:
            return
        stage = self._world.chance.choice(["reader", *self._router.stages])
        self._world.say(f"{stage} of {sidecar.name} stops")
        sidecar.services_down(stage)

        def look() -> None:
            in_use = sidecar.uses(stage)
            self._world.after(_LOOK_MS if in_use else self._heard_ms, look if in_use else gone)

        def gone() -> None:
            self._take(sidecar, stage)
            away_ms = _TABLE_MS + self._world.chance.choice((0, 50, 500))
            self._world.after(away_ms, back)

        def back() -> None:
            self.away = ""
            sidecar.services_up(stage)

        self._world.after(_LOOK_MS, look)

    def restart(self) -> None:
        """Drain a sidecar and restart it as a new process."""
        sidecar = self._next_one()
        if sidecar is None:
            return
        report = sidecar.report
        self._world.say(f"{sidecar.name} is restarted")
        self._let_leave(self._router.instances_on(sidecar.name))

        def leaves() -> None:
            if sidecar.report is report:
                self._take(sidecar)
                sidecar.die()
                self.away = ""

        sidecar.on_drained = lambda: self._world.after(self._heard_ms, leaves)
        report(Drain())

    def resize(self) -> None:
        """Add an instance to a stage, or remove one."""
        router, chance = self._router, self._world.chance
        stage = chance.choice(router.stages)
        stay = router.staying(stage)
        if len(stay) > 1 and (len(stay) >= INSTANCES_MAX or self._world.odds(0.5)):
            self._let_leave([(stage, chance.choice(stay))])
        elif len(stay) < INSTANCES_MAX and (others := self._others()):
            router.grow(stage, chance.choice(others))
            self._publish()

    def _next_one(self) -> SimSidecar | None:
        """Return the next sidecar, or None while another one is down."""
        others = self._others()
        if self.away or not others:
            return None
        self.away = self._world.chance.choice(others)
        return self._sidecars[self.away]

    def _others(self) -> list[str]:
        names = sorted(self._sidecars)
        return [name for name in names if self._sidecars[name].alive and name != self.away]

    def _take(self, sidecar: SimSidecar, stage: str = "") -> None:
        self._router.move(sidecar.name, self._others() or [sidecar.name], stage)
        self._publish()

    def _let_leave(self, keys: list[tuple[str, int]]) -> None:
        self._router.let_leave(keys, self._others())
        self._publish()
        for key in keys:
            self._ask(key)

    def _ask(self, key: tuple[str, int]) -> None:
        """Poll heartbeats until the instance is drained."""
        revision = self._router.leaving.get(key)
        if revision is None:
            return
        stage, index = key
        if (others := self._others()) and not self._router.staying(stage):
            self._router.grow(stage, self._world.chance.choice(others))
            self._publish()
        host = self._sidecars[self._router.host_of(key)]
        told = host.has_released(PIPELINE, str(index), revision, stage)

        def arrived() -> None:
            if told and self._router.leaving.get(key) == revision:
                self._router.take_away(key)
                self._publish()
            else:
                self._ask(key)

        self._world.after(self._heard_ms if told else HEARTBEAT_MS, arrived)
