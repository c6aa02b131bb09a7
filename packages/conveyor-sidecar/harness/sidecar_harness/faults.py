"""Schedules the faults of a world. All of them heal when the fault phase ends."""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sidecar.core.events import Drain
from sidecar_harness.departures import Departures
from sidecar_harness.handovers import HandOvers
from sidecar_harness.ledger import Ledger
from sidecar_harness.network import Network
from sidecar_harness.router import Router
from sidecar_harness.scenario import (
    CALM,
    HAND_OVER,
    LOSSY,
    RESIZE,
    RESTART,
    SEEK,
    SERVICE_STOP,
)
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.world import World

_NOTICE_MS = 250
"""The time until a sidecar detects and reports that its services are down."""
LEASE_MS = 300
"""The time until the routers reassign the work of an unresponsive sidecar."""


class Faults:
    """The faults of one world.

    Args:
        world: The clock.
        ledger: Is notified of each fault.
        network: The network whose links are cut.
        router: Reassigns the work of dead sidecars.
        sidecars: The sidecars that crash, drain or miss updates.
    """

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        network: Network,
        router: Router,
        sidecars: dict[str, SimSidecar],
    ) -> None:
        self._world = world
        self._ledger = ledger
        self._network = network
        self._router = router
        self._sidecars = sidecars
        latency_ms = ledger.scenario.latency_ms
        departures = self._departures = Departures(
            world, router, sidecars, self.publish, latency_ms
        )
        self._kinds: dict[str, Callable[[], None]] = {
            "crash": self._crash,
            "cut": self._cut,
            "service-crash": self._service_crash,
            "reassign": self._reassign,
            "zombie": self._zombie,
            "router-outage": self._outage,
            "new-version": self._new_version,
            "drain": self._drain,
            "scale": self._scale,
            SEEK: self._seek,
            HAND_OVER: HandOvers(world, router, sidecars, self.publish).begin,
            SERVICE_STOP: departures.stop_service,
            RESTART: departures.restart,
            RESIZE: departures.resize,
        }

    def plan(self) -> None:
        """Schedule faults until the end of the fault phase (the "storm"), then heal them."""
        scenario = self._ledger.scenario
        calm = scenario.faults <= CALM
        for kind in sorted(scenario.faults):
            action = self._kinds.get(kind)
            if action is not None:
                for _ in range(self._world.chance.randint(1, 4) * (3 if calm else 1)):
                    self._world.after(self._world.chance.randint(1, scenario.storm_ms), action)
        self._network.repeats = 0.1 if "repeat" in scenario.faults else 0.0
        self._network.losses = 0.05 if LOSSY in scenario.faults else 0.0
        self._world.after(scenario.storm_ms, self._heal)

    def mind(self, sidecar: SimSidecar) -> None:
        """Connect a sidecar and its services to the fault handlers."""
        sidecar.on_death = self.after_death
        sidecar.on_news = self.publish
        sidecar.host.on_killed = lambda: self._killed(sidecar)

    def publish(self) -> None:
        """Send a new table to every sidecar, each with its own delay."""
        for name in sorted(self._sidecars):
            wait = self._world.chance.choice((0, 5, 60))
            self._world.after(wait, self._sidecars[name].learn)

    def watch(self) -> None:
        """Register restarted sidecars, which get their work under newer terms."""
        live = [name for name in sorted(self._sidecars) if self._sidecars[name].alive]
        for name in live:
            sidecar = self._sidecars[name]
            if self._router.up and self._router.boots[name] != sidecar.boot:
                self._router.boots[name] = sidecar.boot
                self._router.move(name, [one for one in live if one != self._departures.away])
                self._ledger.fault()
                self.publish()
                sidecar.learn()
        self._world.after(20, self.watch)

    def ended(self, name: str) -> None:
        """Expire a sidecar's lease if it is still down."""
        sidecar = self._sidecars[name]
        if sidecar.alive or not self._router.up:
            return
        live = [n for n in sorted(self._sidecars) if self._sidecars[n].alive]
        self._router.move(name, live)
        self.publish()

    def restart(self, name: str) -> None:
        """Restart a dead sidecar."""
        sidecar = self._sidecars[name]
        if not sidecar.alive:
            sidecar.host.up = True
            sidecar.start()
            self._world.say(f"{name} starts")

    def after_death(self, name: str) -> None:
        """Schedule a dead sidecar's lease expiry and restart."""
        self._world.after(LEASE_MS, lambda: self.ended(name))
        back = self._world.chance.choice((10, 200, 1_000))
        self._world.after(back, lambda: self.restart(name))

    def _someone(self) -> SimSidecar:
        return self._sidecars[self._world.chance.choice(sorted(self._sidecars))]

    def _crash(self) -> None:
        sidecar = self._someone()
        if sidecar.alive:
            sidecar.die(with_services=self._world.odds(0.5))

    def _cut(self) -> None:
        if self._network.links:
            self._ledger.fault()
            self._network.cut(self._world.chance.choice(self._network.links))
            self._world.say("a link is cut")

    def _service_crash(self) -> None:
        self._ledger.accidents += 1
        self._services_die(self._someone())

    def _killed(self, sidecar: SimSidecar) -> None:
        """Report that a record crashed the services, so that the routers reassign them."""
        self._services_die(sidecar)

        def noticed() -> None:
            if self._router.up:
                self._ledger.renewed = True
                self._router.renew(sidecar.name)
                self.publish()

        self._world.after(_NOTICE_MS, noticed)

    def _services_die(self, sidecar: SimSidecar) -> None:
        """Crash the services and schedule their restart."""
        if not sidecar.host.up:
            return
        sidecar.host.die()
        self._world.say(f"services of {sidecar.name} die")
        notice = self._world.chance.choice((0, 20, 200))
        self._world.after(notice, sidecar.services_down)
        self._world.after(notice + self._world.chance.choice((1, 50, 500)), self._back(sidecar))

    def _back(self, sidecar: SimSidecar) -> Callable[[], None]:
        def back() -> None:
            sidecar.host.up = True
            sidecar.services_up()

        return back

    def _reassign(self) -> None:
        if self._router.up:
            live = [name for name in sorted(self._sidecars) if self._sidecars[name].alive]
            self._ledger.fault()
            if self._world.odds(0.5):
                self._router.hand_over([self._world.chance.choice(self._ledger.partitions)])
            else:
                self._router.move(None, live)
            self.publish()

    def _seek(self) -> None:
        if self._router.up and not self._ledger.scenario.pushed:
            partition = self._world.chance.choice(self._ledger.partitions)
            index = self._world.chance.randint(0, self._ledger.committed[partition])
            self._ledger.sought(partition, index, self._router.seek(partition, index))
            self.publish()

    def _zombie(self) -> None:
        """Partition a running sidecar from the routers, which reassign its work."""
        sidecar = self._sidecars[self._world.chance.choice(self._router.runs("reader"))]
        if not sidecar.alive or sidecar.isolated:
            return
        sidecar.isolated = True
        self._world.say(f"{sidecar.name} is isolated")
        others = [n for n in sorted(self._sidecars) if self._sidecars[n].alive]
        others = [n for n in others if n != sidecar.name] or others

        def ended() -> None:
            self._ledger.fault()
            if self._world.odds(0.7):
                self._router.hand_over(self._ledger.partitions, away_from=sidecar.name)
            else:
                self._router.move(sidecar.name, others)
            self.publish()

        def wakes() -> None:
            # Its commits may reach the routers before their table reaches it.
            sidecar.isolated = False
            self._world.after(self._world.chance.choice((0, 60, 200)), sidecar.learn)

        self._world.after(LEASE_MS, ended)
        self._world.after(LEASE_MS + self._world.chance.choice((50, 500, 1_500)), wakes)

    def _new_version(self) -> None:
        if self._router.up:
            self._router.change()
            self.publish()

    def _scale(self) -> None:
        live = [name for name in sorted(self._sidecars) if self._sidecars[name].alive]
        if self._router.up and live:
            self._ledger.fault()
            self._router.scale(live)
            self.publish()

    def _outage(self) -> None:
        def over() -> None:
            self._router.up = True

        self._router.up = False
        self._world.after(self._world.chance.choice((50, 300, 1_500)), over)

    def _drain(self) -> None:
        sidecar = self._someone()
        if not sidecar.alive or sidecar.draining:
            return
        sidecar.draining = True
        report = sidecar.report

        def leaves() -> None:
            if sidecar.report is report:
                sidecar.die()

        sidecar.on_drained = leaves
        report(Drain())
        self._world.say(f"{sidecar.name} drains")
        self._world.after(800, leaves)

    def _heal(self) -> None:
        self._world.say("the storm is over")
        self._network.repeats = 0.0
        self._network.losses = 0.0
        self._router.up = True
        for name in sorted(self._sidecars):
            sidecar = self._sidecars[name]
            sidecar.isolated = False
            if sidecar.draining:
                sidecar.die()
            if not sidecar.alive:
                self.restart(name)
            if not sidecar.host.up:
                sidecar.host.up = True
                sidecar.services_up()
        self.publish()
