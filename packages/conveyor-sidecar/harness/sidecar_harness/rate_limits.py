"""Adds a rate limit and pauses to a simulated world, and checks that the calls obey them."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

from conveyor_registry.core.rate_allocator import RateAllocator
from conveyor_sidecar.core import effects, events
from conveyor_sidecar.core.table import RateLimit, Table
from conveyor_sidecar.routing.rate_limits import with_short_queues
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.network import Network
from sidecar_harness.sidecar import Reporter, SimSidecar
from sidecar_harness.world import World

LIMITED_SEEDS = range(1_000, 1 << 62, 5)
_IGNORED = (effects.RenewShares, effects.PauseService)


class SimLimit:
    """One limit that one or two stages share, and the leader that divides it."""

    def __init__(self, world: World, ledger: Ledger) -> None:
        self.chance = Random(-20_000_000 - ledger.scenario.seed)
        self.stages = self.chance.choices(sorted(ledger.scenario.stages.keys() - {"reader"}), k=2)
        self.limit = RateLimit("n/api", self.chance.choice((60, 200, 1_000)), group="api")
        self._world = world
        self._storm_ms = ledger.scenario.storm_ms
        self._sidecars: list[LimitedSidecar] = []
        self._leader: RateAllocator | None = None
        self._ahead_ms = 0.0
        """When the records of all calls so far would be due at exactly the limit."""
        world.after(0, self._lease)

    def sidecar(self, name: str, world: World, network: Network, ledger: Ledger) -> SimSidecar:
        """Create a sidecar under this limit."""
        self._sidecars.append(LimitedSidecar(name, world, network, ledger))
        self._sidecars[-1].limit = self
        return self._sidecars[-1]

    def added_to(self, table: Table) -> Table:
        """Return the table with the limit."""
        ((name, pipeline),) = table.pipelines.items()
        limited = {one: replace(pipeline.stages[one], rate_limit=self.limit) for one in self.stages}
        pipeline = with_short_queues(replace(pipeline, stages={**pipeline.stages, **limited}))
        return replace(table, pipelines={name: pipeline})

    def called(self, records: int) -> None:
        """Check that no interval has more records than the permits that can be valid in it."""
        now_ms = self._world.now_ms
        self._ahead_ms = max(self._ahead_ms, now_ms) + 1000 * records / self.limit.per_second
        if self._ahead_ms > now_ms + 800:  # A permit lasts a little longer than the slowest call.
            raise Broken(f"the calls are {self._ahead_ms - now_ms:.0f} ms ahead of the rate limit")

    def _lease(self) -> None:
        """Renew all shares, with lost responses and changes of leader during the fault phase."""
        now_ms = self._world.now_ms
        self._world.after(100, self._lease)
        members = {
            f"{one.name}/{one.boot}": (one, usage)
            for one in self._sidecars
            if one.engine is not None
            for usage in one.engine.limits.usages(now_ms)
        }
        is_storm = now_ms < self._storm_ms
        if self._leader is None or (is_storm and self.chance.random() < 0.1):
            self._leader = RateAllocator(self.limit.per_second, members, now_ms + 15_000)
        self._leader.members = members
        held = 0
        for member, (sidecar, usage) in members.items():
            if held & usage.slots:
                raise Broken(f"{member} uses slots of another sidecar")
            held |= usage.slots
            if sidecar.router and sidecar.router.up and not sidecar.isolated:
                self._leader.report(member, now_ms, usage, now_ms)
                grant = self._leader.grant(member, now_ms, now_ms)
                if grant and not (is_storm and self.chance.random() < 0.2):
                    sidecar.report(events.SharesGranted([grant], now_ms))


class LimitedSidecar(SimSidecar):
    """A sidecar whose table has the limit, and whose busy services sometimes pause their stage."""

    limit: SimLimit

    def start(self) -> None:
        """See `SimSidecar`."""
        self._open: dict[int, str] = {}
        self._paused_until_ms: Counter[str] = Counter()
        super().start()

    def handle(self, report: Reporter, event: events.Event) -> None:
        """See `SimSidecar`."""
        if isinstance(event, events.TableChanged):
            event = events.TableChanged(self.limit.added_to(event.table))
        elif isinstance(event, events.CallFinished) and report is self.report:
            super().handle(report, events.Tick())  # The call may time out first.
            stage = self._open.pop(event.call_id, "")
            for one in event.failures:
                if one.kind is events.FailureKind.BUSY and self.limit.chance.random() < 0.5:
                    one.pauses_stage = True
                    self._paused_until_ms[stage] = self.world.now_ms + one.retry_after_ms
        super().handle(report, event)

    def _perform(self, wanted: list[effects.Effect]) -> None:
        for effect in wanted:
            if isinstance(effect, effects.CancelCall):
                self._open.pop(effect.call_id, None)
            elif isinstance(effect, effects.CallService) and effect.frame.count:
                stage = self._open[effect.call_id] = effect.instance.stage
                if self.world.now_ms < self._paused_until_ms[stage]:
                    raise Broken(f"{self.name} calls {stage} during its pause")
                if stage in self.limit.stages:
                    self.limit.called(effect.frame.count)
        super()._perform([one for one in wanted if not isinstance(one, _IGNORED)])
