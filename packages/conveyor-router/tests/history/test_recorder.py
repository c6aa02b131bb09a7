"""Heartbeats become exact rates or gaps, never spikes or false drops."""

import math
import random

import pytest
import pytest_asyncio

from conveyor_grpc.convert.latency import packed_latency
from conveyor_grpc.wire.sidecar_pb2 import SidecarHeartbeatRequest
from conveyor_router.history.recorder import Recorder
from conveyor_router.history.series import COLUMNS, DAY_STEP_MS
from conveyor_router.history.store import HistoryStore

pytestmark = pytest.mark.asyncio
FLIGHTS = "default/flights"


class Bench:
    """Two sidecars that have processed one record per millisecond for a day."""

    def __init__(self, state):
        self.state, self.store, self.chance = state, HistoryStore(), random.Random(0)
        self.store.observe(state)
        self.recorder = Recorder(self.store, 15_000)
        self.start_ms = self.now_ms = (state.latest_ms // DAY_STEP_MS + 1) * DAY_STEP_MS
        self.booted_ms = dict.fromkeys("ab", self.now_ms - 86_400_000)
        self.due_ms = dict.fromkeys("ab", 0)
        self.is_old_release = False

    def heartbeat(self, name):
        count = self.now_ms - self.booted_ms[name]
        beat = SidecarHeartbeatRequest(sidecar_id=name, boot_id=self.state.sidecars[name].boot_id)
        for stage in ("in", "mid") if name == "a" else ("out",):
            beat.stages.add(
                pipeline=FLIGHTS, stage=stage, records_in=count, records_out=count, open_records=7
            )
        beat.dead_letters.add(pipeline=FLIGHTS, records=2)
        if not self.is_old_release:
            beat.uptime_ms = count
            beat.stages[0].latency = packed_latency({900: count // 50, 20: count - count // 50})
        return beat

    def run(self, seconds, sidecars="ab"):
        for _ in range(seconds * 4):
            self.now_ms += 250
            for name in sidecars:
                if self.now_ms >= self.due_ms[name]:
                    self.due_ms[name] = self.now_ms + self.chance.randrange(250, 7_000)
                    self.recorder.take(self.heartbeat(name), self.state, self.now_ms)
            self.recorder.advance(self.state, self.now_ms)

    def column(self, name):
        """Return the known values by seconds since the start."""
        hour, place = self.store.pipelines[FLIGHTS].hour, COLUMNS.index(name)
        return {
            point.step * 10 - self.start_ms // 1000: round(point.values[place])
            for point in hour.points(hour.steps(self.now_ms))
            if not math.isnan(point.values[place])
        }

    @property
    def outages(self):
        return [one.text for one in self.store.pipelines[FLIGHTS].outages.since(0)]


@pytest_asyncio.fixture
async def bench(cluster):
    await cluster.run_flights()
    return Bench(await cluster.leader.state())


async def test_irregular_heartbeats_give_steady_figures(bench):
    bench.run(68)
    expected = {"read": 1000, "written": 1000, "in_flight": 7, "dead_letters": 4}
    for name, value in (expected | {"p50_ms": 20, "p99_ms": 900}).items():
        assert bench.column(name) == dict.fromkeys(range(10, 60, 10), value), name
    assert bench.column("backlog") == {}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_silences_and_new_leaders_never_distort_a_rate(bench, seed):
    chance = bench.chance = random.Random(seed)
    bench.is_old_release = seed == 0
    for _ in range(60):
        bench.run(chance.randrange(1, 90), chance.choice(["ab", "ab", "ab", "a", "b", ""]))
        if chance.random() < 0.2:
            bench.recorder.restart()
    assert {*bench.column("read").values(), *bench.column("written").values()} == {1000}
    assert bool(bench.column("p50_ms")) != bench.is_old_release


async def test_a_restarted_sidecar_leaves_a_gap_and_one_mark(cluster, bench):
    bench.run(39)
    bench.run(60, "a")
    await cluster.register("b", ("sink", "out"), boot="boot-2")
    await cluster.leader.plan()
    bench.booted_ms["b"] = bench.now_ms
    bench.run(29)
    assert bench.column("written") == dict.fromkeys([10, 20, 100, 110], 1000)
    assert bench.outages == ["Sidecar b stopped reporting"]


async def test_a_graceful_shutdown_is_not_an_outage(bench):
    bench.run(35)
    bench.recorder.take(bench.heartbeat("b"), bench.state, bench.now_ms)
    bench.recorder.leave("b", "boot-1")
    bench.run(13, "a")
    assert (bench.column("written")[30], bench.outages) == (500, [])


async def test_records_before_a_new_sidecars_first_heartbeat_count(bench):
    bench.booted_ms = dict.fromkeys("ab", bench.now_ms)
    bench.run(4, "")
    bench.run(14)
    assert bench.column("read") == {0: 1000}


async def test_a_delayed_heartbeat_is_not_counted_twice(bench):
    bench.run(15)
    delayed = bench.heartbeat("a")
    bench.run(10)
    bench.recorder.take(delayed, bench.state, bench.now_ms)
    bench.run(30)
    assert set(bench.column("read").values()) == {1000}
