"""Rate limits and pauses in one engine, in a fleet, and under the simulator's faults."""

from dataclasses import replace

import pytest

from conveyor_registry.model.rate_shares import SLOTS, Grant
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sidecar.core.effects import CallService, PauseService
from conveyor_sidecar.core.events import (
    CallFinished,
    Failure,
    FailureKind,
    ServiceUp,
    SharesGranted,
    Tick,
)
from conveyor_sidecar.core.messages import LaneMessage, LanePause
from conveyor_sidecar.core.table import RateLimit
from sidecar_harness import simulator
from sidecar_harness.fleet import Fleet, Sink
from sidecar_harness.harness import Harness, frame_of
from sidecar_harness.limited_fleet import LimitedFleet
from sidecar_harness.rate_limits import LIMITED_SEEDS

LIMIT = RateLimit("api", 10, "10/s")
GRANTED = SharesGranted([Grant("api", (1 << SLOTS) - 1, 10)], 0)


def sink(limit: RateLimit | None = LIMIT) -> Harness:
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/k", 1, accepts_tables=True))
    bench.table("src>k", {"src": "up", "k": "me"}, rate_limit=limit)
    bench.hello("src>k")
    return bench


def calls(bench: Harness, for_ms: int, **response: object) -> list[tuple[int, bytes]]:
    """Respond to each call at once; return their times in tenths of a second, and their records."""
    found = []
    for _ in range(for_ms // 10):
        while started := bench.got(CallService):
            found.append((bench.now_ms // 100, started[0].frame.body))
            bench.do(CallFinished(started[0].call_id, **response))
        bench.do(Tick(), 10)
    return found


def states(bench: Harness) -> list[str]:
    return [one.state for one in bench.engine.statistics().open["p", "k"].policies]


def test_records_wait_for_a_share_and_are_then_evenly_spaced() -> None:
    bench = sink()
    bench.frame(1, *"abc")
    assert calls(bench, 1_000) == []
    assert states(bench) == ["waiting"]
    bench.do(GRANTED)
    assert calls(bench, 1_000) == [(11, b"a"), (12, b"b"), (13, b"c")]
    assert states(bench) == ["throttling"]
    bench.do(Tick(), 60_050)
    assert states(bench) == ["ok"]
    bench.frame(2, *"def", offsets=(3, 4, 5))
    assert [body for _, body in calls(bench, 500)] == [b"d", b"e", b"f"]


def test_removing_the_limit_releases_the_records() -> None:
    bench = sink()
    bench.frame(1, *"abc")
    bench.table("src>k", {"src": "up", "k": "me"}, revision=2, version=2)
    assert calls(bench, 100) == [(0, b"abc")]
    assert bench.engine.limits.usages(bench.now_ms) == []


@pytest.mark.parametrize(
    ("limit", "records", "response", "expected"),
    [
        (replace(LIMIT, counts_batches=True), "abc", {}, [(1, b"abc")]),
        (LIMIT, "ab", {"cached": 1}, [(1, b"a"), (1, b"b")]),
        (
            LIMIT,
            "a",
            {"failures": (Failure(0, FailureKind.RETRY, "no"),)},
            [(1, b"a"), (2, b"a"), (3, b"a")],
        ),
    ],
    ids=["batches", "cached lookups", "retries"],
)
def test_what_is_counted(limit, records, response, expected) -> None:
    bench = sink(limit)
    bench.do(GRANTED)
    bench.frame(1, *records)
    assert calls(bench, 500, **response) == expected


def test_a_table_delays_the_next_by_its_rows() -> None:
    bench = sink()
    bench.do(GRANTED)
    tables = replace(
        frame_of("a", "b"), lane=1, sequence=1, producer_term=1, rows_column=write_u32([20, 5])
    )
    bench.hear("in", LaneMessage(data=[tables]))
    assert calls(bench, 3_000) == [(1, b"a"), (21, b"b")]


def test_a_pause_interrupts_calls_and_outlasts_the_longest_backoff() -> None:
    bench = sink(None)
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.hear("in", LaneMessage(pauses=(LanePause(1, 30_000, "429", is_relayed=True),)))
    assert bench.one(PauseService).duration_ms == 30_000
    bench.do(CallFinished(call.call_id, failures=(Failure(0, FailureKind.BUSY, "429"),)))
    assert states(bench) == ["paused"]
    assert calls(bench, 31_000) == [(300, b"a")]


def test_a_limit_that_is_not_reached_does_not_keep_upstream_batches_small() -> None:
    slow = [Sink(record_ms=0.01, call_ms=500)]
    assert sum(Fleet(slow, queue_records=4).run(15)) > 0.5 * sum(Fleet(slow).run(15))


def test_a_pause_reaches_all_instances_without_routers() -> None:
    fleet = LimitedFleet([Sink(), Sink(), Sink()], None)
    fleet.run(1, 200)
    fleet.pause_ms = 3_000
    assert sum(fleet.run(2, 200)) <= 1
    assert all(fleet.run(2, 200))


@pytest.mark.long
@pytest.mark.parametrize(
    ("instances", "rate", "hot"),
    [
        (1, 40, None),
        (4, 40, 0.8),
        (4, 0.5, None),
        *(
            pytest.param(20, rate, hot, marks=pytest.mark.long)
            for rate in (40, 1_000)
            for hot in (None, 0.8)
        ),
    ],
)
def test_a_limit_holds_through_a_failover(instances: int, rate: float, hot: float | None) -> None:
    fleet = LimitedFleet([Sink(0.1) for _ in range(instances)], RateLimit("api", rate), hot)
    written = sum(fleet.run(5))
    assert written <= 5 * rate
    assert fleet.read - written < max(10 * rate, 10 * instances)
    fleet.leader = None
    written = sum(fleet.run(1))
    fleet.elect()
    assert 0.95 <= (written + sum(fleet.run(9))) / (10 * rate) <= 1.02


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [
        *LIMITED_SEEDS[:4],
        *(pytest.param(one, marks=pytest.mark.long) for one in LIMITED_SEEDS[4:100]),
    ],
)
def test_limits_keep_order_and_delivery_under_faults(seed: int) -> None:
    assert simulator.run(seed).problem == ""
