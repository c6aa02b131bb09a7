"""A seeded world of chained windows, whose sources send bursts and never end or become idle.

One or two sources feed the stage `fine`, and `coarse` adds up its windows. The world checks that:

* No record is late.
* Every complete window is written once, with the right count, although no further record arrives.
* Without crashes, that takes at most `_PROMPT_MS` after each burst.
* Ticks stop when the watermark stops.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random

from conveyor_sdk.carrier.end_of_input import TICK_PARTITION
from conveyor_sdk.carrier.frame import write_u64
from conveyor_sidecar.core import effects, events, table
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.options import EngineOptions
from sidecar_harness.ledger import Broken
from sidecar_harness.network import Network
from sidecar_harness.records import encode, names_of
from sidecar_harness.world import World

WINDOW_SEEDS = range(1_002, 2**63, 10)
"""The simulator's seeds that also run this world."""
_STEP_US = 1_000_000
"""Record N of a source has the event time N times this."""
_SIZES_US = {"fine": 3 * _STEP_US, "coarse": 6 * _STEP_US}
_PROMPT_MS = 3_500
_RECOVERY_MS = 15_000
_POLL_MS = 20


class _Windows:
    """The database of a stage that counts by window. Its records are named `time:count`."""

    def __init__(self, size_us: int, outputs_max: int) -> None:
        self._size_us, self._outputs_max = size_us, outputs_max
        self._counts: Counter[int] = Counter()
        self._stored: dict[bytes, list[str]] = {}
        self._watermark_us = 0

    def respond(self, call: effects.CallService) -> events.CallFinished:
        outputs: list[str] = []
        parents: list[int] = []
        emitted_us = None
        for place, (record_id, name) in enumerate(_records(call)):
            if record_id not in self._stored:
                self._watermark_us = max(self._watermark_us, call.watermark_us or 0)
                self._stored[record_id] = self._handle(name, call.instance.stage)
                emitted_us = min([self._watermark_us, *self._counts]) or None
            outputs += self._stored[record_id]
            parents += [place] * len(self._stored[record_id])
        made = events.Outputs(*encode(outputs), parents)
        return events.CallFinished(call.call_id, made, given_out_us=emitted_us)

    def _handle(self, name: str, stage: str) -> list[str]:
        if name:  # A tick has none.
            time_us, count = map(int, name.split(":"))
            if time_us < self._watermark_us:
                raise Broken(f"{name} is late for the watermark {self._watermark_us} of {stage}")
            self._counts[time_us - time_us % self._size_us + self._size_us - 1] += count
        closed = sorted(last_us for last_us in self._counts if last_us < self._watermark_us)
        return [f"{one}:{self._counts.pop(one)}" for one in closed[: self._outputs_max]]


def _records(call: effects.CallService) -> list[tuple[bytes, str]]:
    ids, names = call.frame.lineage(), names_of(call.frame)
    return [(ids[16 * place : 16 * place + 16], name) for place, name in enumerate(names)]


class _Sidecar:
    """One boot of a sidecar, with its services."""

    def __init__(self, name: str, term: int, cluster: WindowCluster) -> None:
        self.term, self.is_alive = term, True
        self._cluster, self._world = cluster, cluster.world
        self._engine = Engine(EngineOptions(name, f"{name}-{term}"), Random(term))
        self._credit: dict[int, int] = {}
        self._poll()

    def __call__(self, event: events.Event) -> None:
        self._world.after(0, partial(self._handle, event))

    def _poll(self) -> None:
        due_ms = self._engine.next_deadline
        if due_ms is not None and due_ms <= self._world.now_ms:
            self(events.Tick())
        if self.is_alive:
            self._world.after(_POLL_MS, self._poll)

    def _handle(self, event: events.Event) -> None:
        cluster, world = self._cluster, self._world
        for effect in self._engine.handle(event, world.now_ms) if self.is_alive else ():
            match effect:
                case effects.OpenLink():
                    connect = partial(cluster.connect, effect, self)
                    world.after(world.chance.randint(1, 400), connect)
                case effects.CloseLink():
                    cluster.network.close(self, effect.link)
                case effects.SendLaneMessage():
                    cluster.network.send(self, effect.link, effect.message)
                case effects.OpenSource():
                    self(events.SourceOpened(effect.source, effect.stream))
                case effects.OpenPartition():
                    world.after(world.chance.randint(1, 900), partial(self._read, effect, 0))
                case effects.GrantSourceCredit():
                    self._credit[effect.stream] = effect.records_limit
                case effects.CallService():
                    world.after(world.chance.randint(1, 40), partial(self, cluster.call(effect)))
                case effects.CommitPositions():
                    world.after(world.chance.randint(1, 40), partial(self, cluster.commit(effect)))

    def _read(self, opened: effects.OpenPartition, sent: int) -> None:
        offset = int.from_bytes(opened.resume, "big") + sent
        if offset < self._cluster.records and sent < self._credit.get(opened.stream, 0):
            sent += 1
            self(
                events.SourceBatchRead(
                    opened.source,
                    opened.stream,
                    opened.partition,
                    *encode([f"{offset * _STEP_US}:1"]),
                    position=(offset + 1).to_bytes(8, "big"),
                    offsets=write_u64([offset]),
                    event_time_us=offset * _STEP_US,
                )
            )
        if self.is_alive:
            self._world.after(self._cluster.pace_ms, partial(self._read, opened, sent))


class WindowCluster:
    """The routers, databases and sidecars of one world.

    Attributes:
        records: How many records each source has so far.
        pace_ms: The interval between the records of a burst.
    """

    def __init__(self, world: World) -> None:
        chance = world.chance
        self.world, self.network = world, Network(world, chance.choice((1, 20)), 0.0)
        self.records, self.pace_ms = 0, chance.choice((10, 40, 100))
        self._sources = ["left", "right"][: chance.randint(1, 2)]
        instances = [(name, 0) for name in (*self._sources, *_SIZES_US, "store")]
        instances += [(name, 1) for name in _SIZES_US if world.odds(0.3)]
        names = "abcd"[: chance.randint(1, 4)]
        self._hosts = {one: chance.choice(names) for one in instances}
        self._windows = {one: _Windows(us, chance.choice((3, 99))) for one, us in _SIZES_US.items()}
        self._positions: Counter[tuple[str, str]] = Counter()
        self._written: dict[bytes, str] = {}
        self._sidecars: dict[str, _Sidecar] = {}
        self._revision = self._calls = self._outputs_until_crash = 0

    def run(self) -> None:
        """Send a few bursts, and raise `Broken` if an invariant is violated."""
        chance, has_crashes = self.world.chance, self.world.odds(0.6)
        self._start(*sorted(set(self._hosts.values())))
        self._wait(1_000)
        for _ in range(3):
            self.records += (burst := chance.randint(1, 20))
            if has_crashes:
                self._outputs_until_crash = chance.randint(1, 1 + burst // 3)
                self._wait(burst * self.pace_ms + _PROMPT_MS)
                self._outputs_until_crash = 0
                self.records += 1  # A restarted source has no watermark until its next record.
            self._wait(burst * self.pace_ms + (_RECOVERY_MS if has_crashes else _PROMPT_MS))
            self._check_written()
        self._wait(_PROMPT_MS)
        calls = self._calls
        self._wait(_PROMPT_MS)
        if self._calls != calls:
            raise Broken("ticks continue although the watermark has stopped")

    def connect(self, effect: effects.OpenLink, opener: _Sidecar) -> None:
        """Open a link to the peer's current boot."""
        if opener.is_alive:
            self.network.connect(effect.link, opener, self._sidecars[effect.peer])

    def call(self, call: effects.CallService) -> events.CallFinished:
        """Commit a call in its stage's database."""
        self._calls += 1
        self.world.say(f"{call.instance[1:]} gets {names_of(call.frame)} at {call.watermark_us}")
        if call.instance.stage in self._windows:
            response = self._windows[call.instance.stage].respond(call)
            if response.outputs is not None and response.outputs.parents:
                self._outputs_until_crash -= 1
                if not self._outputs_until_crash:  # They are stored, and may not be delivered.
                    self.world.after(self.world.chance.randint(0, 60), self._crash)
            return response
        self._written = dict(_records(call)) | self._written
        return events.CallFinished(call.call_id)

    def commit(self, effect: effects.CommitPositions) -> events.PositionsCommitted:
        """Store positions."""
        for one in effect.positions:
            self._positions[one.partition.stage, one.partition.partition] = one.ordinal
        return events.PositionsCommitted(effect.request_id)

    def _check_written(self) -> None:
        size_us, watermark_us = _SIZES_US["coarse"], (self.records - 1) * _STEP_US
        count = len(self._sources) * size_us // _STEP_US
        wanted = sorted(f"{one}:{count}" for one in range(size_us - 1, watermark_us, size_us))
        if (written := sorted(self._written.values())) != wanted:
            raise Broken(f"the complete windows are {wanted}, but the sink has {written}")

    def _wait(self, duration_ms: int) -> None:
        end_ms = self.world.now_ms + duration_ms
        while self.world.now_ms < end_ms:
            self.world.step()

    def _crash(self) -> None:
        name = self.world.chance.choice(sorted(self._sidecars))
        self.world.say(f"{name} crashes; the instances are on {self._hosts}")
        self._sidecars[name].is_alive = False
        self.network.cut_all(self._sidecars[name])
        self._start(name)

    def _start(self, *names: str) -> None:
        self._revision += 1
        for name in names:
            sidecar = self._sidecars[name] = _Sidecar(name, self._revision, self)
            for stage in (*self._sources, *_SIZES_US, "store"):
                sidecar(events.ServiceUp(stage, 1, takes_ticks=stage in _SIZES_US))
        for name, sidecar in self._sidecars.items():
            sidecar(events.TableChanged(table.Table(self._revision, {"p": self._pipeline(name)})))

    def _pipeline(self, sidecar: str) -> table.Pipeline:
        kinds, policy = table.StageKind, table.WatermarkPolicy(0, 3_600_000)
        stages = {one: table.Stage(one, kinds.TRANSFORM, has_windows=True) for one in _SIZES_US}
        stages["store"] = table.Stage("store", kinds.SINK)
        edges = [table.Edge("fine", "coarse"), table.Edge("coarse", "store")]
        for one in self._sources:
            stages[one] = table.Stage(one, kinds.SOURCE, stable_offsets=True, watermark=policy)
            edges.append(table.Edge(one, "fine"))
        instances, partitions = [], []
        for (stage, index), host in self._hosts.items():
            term = self._sidecars[host].term
            instances.append(table.Instance(stage, index, term, host, host, stage))
            if host == sidecar and stage != "store":
                name = f"{TICK_PARTITION}{index}" if stage in _SIZES_US else "0"
                offset = self._positions[stage, name]
                partitions.append(
                    table.SourcePartition(
                        stage,
                        index,
                        name,
                        term,
                        resume=offset.to_bytes(8, "big"),
                        from_start=not offset,
                        next_ordinal=offset,
                    )
                )
        return table.Pipeline("p", 1, stages, (*edges,), (*instances,), (*partitions,))
