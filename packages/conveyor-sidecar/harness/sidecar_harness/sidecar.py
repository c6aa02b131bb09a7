"""A simulated sidecar: the engine under test and a shell that performs its effects.

The shell may die between any two effects. Each report to the engine is a separate event in virtual
time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core import effects as fx
from conveyor_sidecar.core.account.statistics import EngineStatistics
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.event_time.watermark import Flow
from conveyor_sidecar.core.events import (
    DeadLetterFailed,
    DeadLetterStored,
    Event,
    FailureKind,
    FrameSpilled,
    LinkDown,
    PositionsCommitted,
    PositionsFailed,
    ServiceDown,
    ServiceUp,
    SpilledRead,
    SpillFailed,
    TableChanged,
    Tick,
)
from sidecar_harness.applications import Applications
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.network import Network, is_whisper
from sidecar_harness.records import LARGE_BYTES, names_of
from sidecar_harness.router import INSTANCES_MAX, Router
from sidecar_harness.scenario import CALM, LOSSY, Scenario
from sidecar_harness.services import ServiceHost, position_index
from sidecar_harness.sidecar_rules import SidecarRules
from sidecar_harness.world import World


class Reporter:
    """Delivers events to one sidecar process, and drops them once it is dead."""

    def __init__(self, sidecar: SimSidecar, boot: int) -> None:
        self._sidecar = sidecar
        self.boot = boot

    def __call__(self, event: Event) -> None:
        """Report an event."""
        self._sidecar.world.after(0, lambda: self._sidecar.handle(self, event))


class SimSidecar:
    """One sidecar and its service host, across restarts.

    Args:
        name: The sidecar's ID.
        world: The clock.
        network: The network.
        ledger: Checks the invariants.
    """

    def __init__(self, name: str, world: World, network: Network, ledger: Ledger) -> None:
        self.name = name
        self.world = world
        self.alive = False
        self.isolated = False
        self.draining = False
        self.boot = 0
        self.host = ServiceHost(world, ledger)
        self.report = Reporter(self, 0)
        self.engine: Engine | None = None
        self.peers: dict[str, SimSidecar] = {}
        self.router: Router | None = None
        self.applications = Applications(world, ledger)
        self.on_drained: Callable[[], None] = self.die
        self.on_death: Callable[[str], None] = lambda name: None
        self.on_news: Callable[[], None] = lambda: None
        self.on_dead_letters: Callable[[fx.StoreDeadLetter, list[str]], None] = lambda *_: None
        self.on_redelivered: Callable[[fx.Redelivered], None] = lambda effect: None
        self._network = network
        self._ledger = ledger
        self._scenario: Scenario = ledger.scenario
        self.manners = SidecarRules(name, LOSSY in self._scenario.faults)
        self._tick_ms: int | None = None
        self._handled = 0
        self._spool: dict[int, bytes] = {}

    def start(self) -> None:
        """Start a new process with empty memory."""
        self.boot += 1
        self._spool = {}
        self.alive = True
        self.draining = False
        self.report = Reporter(self, self.boot)
        self.manners = SidecarRules(self.name, LOSSY in self._scenario.faults)
        options = self._scenario.options(self.name, self.boot)
        self.engine = Engine(options, Random(self.world.chance.random()))
        self.engine.processor_is_short = self.boot % 2 == 0
        self.engine.perform_now = self._perform if self.boot % 3 else None
        self._tick_ms = None
        if self.host.up:
            self.services_up()

    def die(self, with_services: bool = False) -> None:
        """Kill the process."""
        if not self.alive:
            return
        self.alive = False
        self.engine = None
        self._ledger.fault()
        self._network.cut_all(self.report)
        self.host.forget()
        self.applications.lost(self.report)
        if with_services:
            self.host.die()
        self.world.say(f"{self.name} dies")
        self.on_death(self.name)

    def services_up(self, only: str = "") -> None:
        """Report all services, or that of one stage, as available."""
        for stage in [only] if only else self._scenario.stages:
            name = f"{self.name}/{stage}"
            self.report(
                ServiceUp(
                    name,
                    self._scenario.concurrency,
                    process=self.name,
                    transactional=self._scenario.stable_offsets,
                    commit_marks=self._scenario.commit_marks,
                    accepts_tables=self._scenario.tables,
                    hears_early=self._scenario.hears_early,
                )
            )

    def services_down(self, only: str = "") -> None:
        """Report all services, or that of one stage, as unavailable."""
        for stage in [only] if only else self._scenario.stages:
            self.report(ServiceDown(f"{self.name}/{stage}", "gone"))

    def handle(self, report: Reporter, event: Event) -> None:
        """Give an event to the engine and perform its effects."""
        if report is not self.report or self.engine is None:
            return
        self.manners.hears(event)
        wanted = self.engine.handle(event, self.world.now_ms)
        self.world.say(f"{self.name} {type(event).__name__} {len(wanted)}")
        self._check_bounds()
        self._perform(wanted)
        self._schedule_tick()

    def _perform(self, wanted: list[fx.Effect]) -> None:
        """Perform the engine's effects until the process dies."""
        for effect in wanted:
            if self.engine is None:
                return
            whisper = isinstance(effect, fx.SendLaneMessage) and is_whisper(effect.message)
            if not whisper and self._dies_here():
                self.die()
                return
            _PERFORM[type(effect)](self, effect)

    def uses(self, stage: str) -> bool:
        """Return whether the service of a stage has unacknowledged work."""
        return self.engine is not None and self.engine.service_in_use(f"{self.name}/{stage}")

    def has_released(self, pipeline: str, what: str, revision: int, stage: str = "reader") -> bool:
        """Return whether a heartbeat reports a partition or an instance as released.

        The heartbeat must be based on a table of this revision or a later one.
        """
        if self.engine is None or self.isolated:
            return False
        now = self.engine.statistics()
        held = now.open.get((pipeline, stage))
        return now.table_revision >= revision and held is not None and what in held.released

    def check_quiet(self) -> None:
        """Check that nothing is retained after all records are acknowledged."""
        if self.engine is None:
            return
        now = self.engine.statistics()
        held = (now.records, now.bytes, now.calls, now.waiting_records, now.dead_letters_pending)
        if any(held) or any(lane.retained_frames for lane in now.lanes):
            raise Broken(f"{self.name} still holds something when everything has ended: {now}")
        for (_, stage), found in now.watermarks.items():
            if found.watermark.flow is Flow.ACTIVE and not self._scenario.pushed:
                raise Broken(f"{self.name}: {stage} waits for a watermark at the end: {found}")
        for edge, account in now.edges.items():
            if account.sent != account.confirmed + account.returned + account.given_up:
                raise Broken(f"{self.name}: the account of {edge} is not balanced: {account}")

    def _dies_here(self) -> bool:
        storm = self.world.now_ms < self._scenario.storm_ms
        return storm and "crash" in self._scenario.faults and self.world.odds(0.002)

    def _check_bounds(self) -> None:
        self._handled += 1
        if self._handled % 8 or self.engine is None:
            return
        now = self.engine.statistics()
        self._check_stages(now)
        for (_, stage), found in now.watermarks.items():
            if stage != "reader":  # one sidecar does not read all partitions
                self._ledger.passes(stage, found.watermark.time_us or 0)
        scenario = self._scenario
        for edge, account in now.edges.items():
            if account.unproven or (account.disagreements and not self._network.lost):
                raise Broken(f"{self.name} doubts {edge}, where nothing was lost: {account}")
        # Beyond the bound: a frame for every lane, a batch for every source, larger outputs.
        edges = [(stage.name, to) for stage in scenario.stages.values() for to in stage.targets]
        runs = scenario.parallelism
        if "scale" in scenario.faults:
            runs = {**dict.fromkeys(runs, INSTANCES_MAX), "reader": runs["reader"]}
        if scenario.faults & CALM:
            runs = dict.fromkeys(runs, INSTANCES_MAX + 1)
        lanes = sum(runs[of] * runs[to] for of, to in edges) + runs["reader"]
        records = now.records + now.promised_records
        if records > 4 * scenario.stage_records + lanes * (scenario.frame_records + 5):
            raise Broken(f"{self.name} holds or promised {records} records, above its bound")
        size = now.bytes + now.promised_bytes
        if size > 2 * scenario.retained_bytes + lanes * (scenario.frame_bytes + 2 * LARGE_BYTES):
            raise Broken(f"{self.name} holds or promised {size} bytes, above its bound")
        if min(now.records, now.bytes, now.promised_records, now.promised_bytes) < 0:
            raise Broken(f"{self.name} has a negative account: {now}")

    def _check_stages(self, now: EngineStatistics) -> None:
        """Check that every record that entered a stage is accounted for."""
        for stage, counters in now.stages.items():
            held = now.open.get(stage)
            if counters.received != counters.settled + (held.in_hand if held else 0):
                raise Broken(f"{self.name}: stage {stage} does not balance: {counters}, {held}")

    def _schedule_tick(self) -> None:
        if self.engine is None:
            return
        due = self.engine.next_deadline
        if due is None or (self._tick_ms is not None and self._tick_ms <= due):
            return
        self._tick_ms = due
        report = self.report

        def tick() -> None:
            if self._tick_ms == due and report is self.report:
                self._tick_ms = None
                self.handle(report, Tick())

        self.world.after(max(0, due - self.world.now_ms), tick)

    def _open_link(self, effect: fx.OpenLink) -> None:
        report = self.report
        wait = self.world.chance.randint(0, self._scenario.latency_ms)

        def connect() -> None:
            peer = self.peers[effect.peer]
            if report is not self.report:
                return
            address = self._scenario.address(peer.name, peer.boot)
            if not peer.alive or effect.endpoint != address:
                report(LinkDown(effect.link, True, "connection refused"))
            else:
                self._network.connect(effect.link, report, peer.report)

        self.world.after(wait, connect)

    def _close_link(self, effect: fx.CloseLink) -> None:
        self._network.close(self.report, effect.link)

    def _send(self, effect: fx.SendLaneMessage) -> None:
        self.manners.says(effect.message)
        self._network.send(self.report, effect.link, effect.message)

    def _call(self, effect: fx.CallService) -> None:
        self.manners.calls(effect)
        assert self.engine is not None
        stage = self.engine.table.pipelines[effect.instance.pipeline].stages[effect.instance.stage]
        if stage.quarantine.places(effect.frame):
            raise Broken(f"{self.name} calls {stage.name} with a record that is known to kill it")
        self.host.call(effect, self.report)

    def _cancel(self, effect: fx.CancelCall) -> None:
        self.manners.gives_up(effect.call_id)
        self.host.cancel(self.report, effect.call_id)

    def _open_source(self, effect: fx.OpenSource) -> None:
        self.host.open_source(effect, self.report)

    def _close_source(self, effect: fx.CloseSource) -> None:
        self.host.close_source(effect.source, effect.stream)

    def _ended_up_to(self, effect: fx.EndedUpTo) -> None:
        self._discard(effect.partition, effect.position)

    def _discard(self, partition: str, position: bytes) -> None:
        if not self._scenario.pushed:
            self._ledger.discarded(
                partition, position_index(position, self._scenario.stable_offsets)
            )

    def _open_partition(self, effect: fx.OpenPartition) -> None:
        self._discard(effect.partition, effect.committed)
        stream = self.host.stream(effect.source, effect.stream)
        if stream is not None:
            stream.open_partition(effect)

    def _revoke_partition(self, effect: fx.RevokePartition) -> None:
        stream = self.host.stream(effect.source, effect.stream)
        if stream is not None:
            stream.revoke(effect.partition)

    def _grant(self, effect: fx.GrantSourceCredit) -> None:
        stream = self.host.stream(effect.source, effect.stream)
        if stream is not None:
            stream.grant(effect)

    def _store(self, effect: fx.StoreDeadLetter) -> None:
        report = self.report
        storm = self.world.now_ms < self._scenario.storm_ms
        fails = storm and "letter-failure" in self._scenario.faults and self.world.odds(0.5)

        def store() -> None:
            if fails:
                report(DeadLetterFailed(effect.letter_id, "disk full"))
                return
            if report is not self.report:
                return
            if any(failure.row is not None for failure in effect.failures):
                self._ledger.buried_rows(effect)
                report(DeadLetterStored(effect.letter_id))
                return
            self._ledger.delivered(effect.frame)
            names = names_of(effect.frame)
            if effect.tombstone is not None:
                names = [effect.tombstone.sha256.decode()]
            is_poison = {f.index for f in effect.failures if f.kind is FailureKind.POISON}
            for place, name in enumerate(names):
                self._ledger.buried(effect.instance.stage, name, place in is_poison)
            self.on_dead_letters(effect, names)
            report(DeadLetterStored(effect.letter_id))

        self.world.after(self.world.chance.randint(0, self._scenario.latency_ms), store)

    def _spill(self, effect: fx.SpillFrame) -> None:
        report = self.report
        fails = self.host.flaky_now and self.world.odds(0.2)

        def written() -> None:
            if fails:
                report(SpillFailed(effect.number, "disk full"))
            else:
                self._spool[effect.number] = effect.frame.to_wire()
                report(FrameSpilled(effect.number))

        self.world.after(self.world.chance.randint(0, self._scenario.latency_ms), written)

    def _read_spilled(self, effect: fx.ReadSpilled) -> None:
        report = self.report
        frame = Frame.from_wire(self._spool[effect.number])
        wait = self.world.chance.randint(0, self._scenario.latency_ms)
        self.world.after(wait, lambda: report(SpilledRead(effect.number, frame)))

    def _forget_spilled(self, effect: fx.ForgetSpilled) -> None:
        self._spool.pop(effect.number, None)

    def _quarantine(self, effect: fx.QuarantineRecord) -> None:
        router = self.router
        assert router is not None
        if router.up and not self.isolated:
            router.quarantine(effect)
            self.on_news()

    def _redelivered(self, effect: fx.Redelivered) -> None:
        self.on_redelivered(effect)

    def _commit(self, effect: fx.CommitPositions) -> None:
        report = self.report
        wait = self.world.chance.randint(0, self._scenario.latency_ms)

        def commit() -> None:
            router = self.router
            assert router is not None
            if not router.up or self.isolated:
                report(PositionsFailed(effect.request_id, "no leader"))
                return
            storm = self.world.now_ms < self._scenario.storm_ms
            outage = storm and "router-outage" in self._scenario.faults
            if outage and self._scenario.tables and self.world.odds(0.2):
                # The request times out, and reaches the routers after its retry.
                self.world.after(200, partial(router.commit, effect.positions))
                report(PositionsFailed(effect.request_id, "timed out"))
                return
            refused = router.commit(effect.positions)
            if outage and self.world.odds(0.2):
                report(PositionsFailed(effect.request_id, "no answer"))
            else:
                report(PositionsCommitted(effect.request_id, refused))

        self.world.after(wait, commit)

    def _drained(self, effect: fx.Drained) -> None:
        self.on_drained()

    def _note(self, effect: fx.Note) -> None:
        if "is ejected" in effect.text:
            self.world.say(f"{self.name} ejects an instance: {effect.fields}")
            self._ledger.ejected(str(effect.fields["stage"]), int(effect.fields["instance"]))

    def _ignore(self, effect: fx.Effect) -> None:
        """Ignore an effect that does not matter to the simulation."""

    def learn(self) -> None:
        """Fetch the current table if the routers are reachable and know this process."""
        router = self.router
        if self.alive and not self.isolated and router and router.boots[self.name] == self.boot:
            self.report(TableChanged(router.table(self.name)))


_PERFORM: dict[type, Callable[[SimSidecar, Any], None]] = {
    fx.OpenLink: SimSidecar._open_link,
    fx.CloseLink: SimSidecar._close_link,
    fx.SendLaneMessage: SimSidecar._send,
    fx.CallService: SimSidecar._call,
    fx.CancelCall: SimSidecar._cancel,
    fx.OpenSource: SimSidecar._open_source,
    fx.CloseSource: SimSidecar._close_source,
    fx.OpenPartition: SimSidecar._open_partition,
    fx.RevokePartition: SimSidecar._revoke_partition,
    fx.GrantSourceCredit: SimSidecar._grant,
    fx.StoreDeadLetter: SimSidecar._store,
    fx.SpillFrame: SimSidecar._spill,
    fx.ReadSpilled: SimSidecar._read_spilled,
    fx.ForgetSpilled: SimSidecar._forget_spilled,
    fx.QuarantineRecord: SimSidecar._quarantine,
    fx.Redelivered: SimSidecar._redelivered,
    fx.CommitPositions: SimSidecar._commit,
    fx.Drained: SimSidecar._drained,
    fx.PushEnded: lambda sidecar, effect: sidecar.applications.ended(effect),
    fx.PushReturned: lambda sidecar, effect: sidecar.applications.returned(effect.push),
    fx.EndedUpTo: SimSidecar._ended_up_to,
    fx.Note: SimSidecar._note,
    fx.PartitionCompleted: SimSidecar._ignore,
    fx.PartitionReleased: SimSidecar._ignore,
    fx.InstanceReleased: SimSidecar._ignore,
}
