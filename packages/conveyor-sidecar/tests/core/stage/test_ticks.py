"""Ticks deliver the watermark after a burst, and advance it only for a live, silent source."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier.end_of_input import TICK_PARTITION
from conveyor_sidecar.core.effects import CallService, CommitPositions, Effect, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFinished,
    Event,
    Failure,
    FailureKind,
    Outputs,
    PositionsCommitted,
    ServiceDown,
    ServiceUp,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import SourcePartition, WatermarkPolicy
from sidecar_harness.harness import Harness, outputs_of
from sidecar_harness.windows import WindowCluster
from sidecar_harness.world import World

S = 1_000_000
NOW = 1_000 * S
NOTHING = Outputs(b"", b"", [])
SOURCE = SourcePartition("src", 0, "0", term=5)
TICKS = SourcePartition("t", 0, f"{TICK_PARTITION}0", term=5)
SERVICE = ServiceUp("me/t", 1, transactional=True, takes_ticks=True, advances_when_idle=True)


class Bench(Harness):
    """Keeps the calls and commits that have no response yet."""

    def __init__(self) -> None:
        super().__init__(linger_ms=0)
        self.calls: list[CallService] = []
        self.commits: list[CommitPositions] = []
        self.revision = 0

    def do(self, event: Event, after_ms: int = 0) -> list[Effect]:
        effects = super().do(event, after_ms)
        self.calls += self.got(CallService)
        self.commits += self.got(CommitPositions)
        return effects


def assign(bench: Bench, *partitions: SourcePartition) -> None:
    runs, policy = {"src": "me", "t": "me", "k": "other"}, WatermarkPolicy(1_000, 6_000)
    bench.revision += 1
    bench.table("src>t>k", runs, revision=bench.revision, partitions=partitions, watermark=policy)


def watermarks(bench: Bench, seconds: int) -> list[int]:
    """Let time pass, respond to all calls and commits, and return the watermarks of the calls."""
    found = []
    for _ in range(5 * seconds):
        bench.do(Tick(), after_ms=200)
        while bench.calls:
            call = bench.calls.pop(0)
            found.append(call.watermark_us or 0)
            bench.do(CallFinished(call.call_id, NOTHING))
        while bench.commits:
            bench.do(PositionsCommitted(bench.commits.pop(0).request_id))
    return found


def after_one_record(age_s: int = 0, service: ServiceUp = SERVICE) -> Bench:
    bench = Bench()
    bench.services_up("src")
    bench.do(service)
    assign(bench, SOURCE, TICKS)
    bench.open_source()
    bench.read("a", event_time_us=NOW, read_us=NOW + age_s * S)
    return bench


def test_event_time_continues_an_idle_timeout_behind_a_live_source() -> None:
    seen = watermarks(after_one_record(), 60)
    assert seen == sorted(seen)
    assert NOW + 50 * S < seen[-1] <= NOW + 53 * S
    assert len(seen) < 60


@pytest.mark.parametrize(
    "case", ["history", "turned off", "hand-written", "paused", "unavailable", "frozen", "blocked"]
)
def test_silence_for_another_reason_does_not_advance_event_time(case: str) -> None:
    service = replace(
        SERVICE,
        takes_ticks=case != "hand-written",
        advances_when_idle=case not in ("turned off", "hand-written"),
    )
    bench = after_one_record(8 if case == "history" else 0, service)
    watermarks(bench, 2)
    if case == "paused":
        assign(bench, replace(SOURCE, draining=True), TICKS)
    elif case == "unavailable":
        bench.do(ServiceDown("me/src"))
    elif case == "frozen":
        bench.do(Tick(), after_ms=600_000)
    elif case == "blocked":  # Its output waits for a consumer that is unreachable.
        bench.read("b", event_time_us=NOW, read_us=NOW)
        bench.do(CallFinished(bench.calls.pop().call_id, outputs_of(("b", 0))))
    assert max(watermarks(bench, 5 if case == "frozen" else 60), default=0) <= NOW - S
    assert (bench.engine._context.watermarks["p", "t", 0] or 0) <= NOW - S


def test_a_new_owner_delivers_the_last_tick_before_the_end_of_input() -> None:
    bench = Bench()
    bench.do(SERVICE)
    ticks = replace(TICKS, next_ordinal=77, from_start=False, resume=b"77")
    end = SourcePartition("t", 0, "0", term=5)
    bench.table("src>t>k", {"t": "me", "k": "other"}, partitions=(end, ticks))
    call = bench.one(CallService)
    link = bench.link_up()
    for _ in range(5):  # As a dead letter, its stored outputs would be held back.
        assert (call.frame.origins[0].partition, *call.frame.offsets) == (TICKS.partition, 77)
        bench.do(CallFinished(call.call_id, NOTHING, (Failure(0, FailureKind.REJECT, "broken"),)))
        bench.do(Tick(), after_ms=60_000)
        assert not bench.got(StoreDeadLetter)
        call = bench.one(CallService)
    bench.do(CallFinished(call.call_id, outputs_of(("a", 0))))
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.do(Tick(), after_ms=1_000)
    assert not bench.got(CallService)  # The next tick waits for the commit.
    bench.do(PositionsCommitted(bench.commits.pop().request_id))
    call = bench.one(CallService)
    assert list(call.frame.offsets) == [78]
    bench.do(CallFinished(call.call_id, NOTHING))
    assert bench.one(CallService).frame.origins[0].partition == "0"


def test_one_tick_follows_a_burst_long_before_the_source_is_idle() -> None:
    bench = after_one_record()
    assert [one for one in watermarks(bench, 2) if one] == [NOW - S]
    assert watermarks(bench, 3) == []


def test_steady_records_need_no_ticks() -> None:
    bench = after_one_record()
    watermarks(bench, 2)
    for second in range(1, 30):
        bench.read("a", event_time_us=NOW + second * S)
        bench.do(Tick(), after_ms=700 * (second % 2))  # A slow call is not a pause.
        (call,) = bench.calls
        bench.calls.clear()
        bench.do(CallFinished(call.call_id, NOTHING))
        bench.do(Tick(), after_ms=400)
    assert watermarks(bench, 1) == [NOW + 28 * S]
    counters = bench.engine.statistics().stages["p", "t"]
    assert (counters.received - counters.ticks, counters.filtered, counters.consumed) == (30,) * 3


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [0, 27, 122, 178, *(pytest.param(one, marks=pytest.mark.long) for one in range(200, 400))],
)
def test_chained_windows_follow_each_burst_and_no_crash_makes_them_late(seed: int) -> None:
    WindowCluster(World(seed)).run()
