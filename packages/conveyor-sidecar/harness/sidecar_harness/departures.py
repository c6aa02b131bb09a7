"""Orderly stops, as sidecars and routers do them: what was begun ends first.

No fault at all: where nothing else happens, no sink may get a record twice. Services stop and come
back, sidecars are restarted one after the other, stages grow and shrink.

What an instance says last on a link is with its producers before a table is that takes it away:
that comes by way of a heartbeat and the routers.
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
"""After it every sidecar has a new table."""


class Departures:
    """The orderly stops of one world.

    Args:
        world: The clock.
        router: Takes instances away when they may go.
        sidecars: End what they have begun.
        publish: Tells every sidecar of a new table.
        latency_ms: Of the network, at most.

    Attributes:
        away: The sidecar that leaves, or whose service does; it gets no work.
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
        """Let a service end what it has, go, and come back."""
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
        """Let a sidecar end what it has begun, and leave; it comes back as another process."""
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
        """Let a stage have another instance, or have one go."""
        router, chance = self._router, self._world.chance
        stage = chance.choice(router.stages)
        stay = router.staying(stage)
        if len(stay) > 1 and (len(stay) >= INSTANCES_MAX or self._world.odds(0.5)):
            self._let_leave([(stage, chance.choice(stay))])
        elif len(stay) < INSTANCES_MAX and (others := self._others()):
            router.grow(stage, chance.choice(others))
            self._publish()

    def _next_one(self) -> SimSidecar | None:
        """The sidecar whose turn it is; None while another one is away."""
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
        """Take a heartbeat now and then, until the instance has ended what it had begun."""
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
