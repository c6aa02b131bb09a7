"""The circuit breaker holds the records of an outage, and lets bad records through."""

from dataclasses import replace
from random import Random

import pytest

from conveyor_registry.model.protection import CircuitBreakerPolicy
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    Redeliver,
    ServiceUp,
    Tick,
)
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.table import BatchPolicy, RetryPolicy
from sidecar_harness.failing_sinks import FailingSinks
from sidecar_harness.harness import Harness, frame_of

SHAPES = pytest.mark.parametrize(("instances", "keys"), [(1, 0), (1, 1), (3, 0), (3, 1), (3, 16)])


def in_outage(sinks: FailingSinks, seconds: int = 30, per_second: int = 10) -> FailingSinks:
    sinks.run(1, per_second)
    sinks.fails = lambda *_: True
    sinks.run(seconds, per_second)
    assert "open" in sinks.states()
    return sinks


def recovers(sinks: FailingSinks, dead_max: int = 10) -> None:
    sinks.fails = lambda *_: False
    sinks.run(20)
    sinks.check_complete()
    assert len(sinks.dead) <= dead_max
    assert "open" not in sinks.states()


@pytest.mark.long
@SHAPES
@pytest.mark.parametrize("how", ["record", "batch", pytest.param("error", marks=pytest.mark.long)])
def test_an_outage_stops_the_stage_until_a_probe_succeeds(
    instances: int, keys: int, how: str
) -> None:
    sinks = in_outage(FailingSinks(instances, keys, how))
    sinks.calls.clear()
    sinks.run(20, 10)
    assert 0 < len(sinks.calls) <= 10 * instances
    recovers(sinks)


@pytest.mark.long
@pytest.mark.parametrize(("instances", "keys"), [(1, 0), (3, 0), (3, 4)])
def test_a_bad_deploy_is_held_for_half_an_hour(instances: int, keys: int) -> None:
    sinks = FailingSinks(instances, keys)
    sinks.run(2, at_once=50)
    sinks.deploy()
    sinks.fails = lambda *_: True
    sinks.run(29 * 60, at_once=50)
    recovers(sinks)


@pytest.mark.long
def test_bad_records_at_the_start_are_released_too() -> None:
    sinks = FailingSinks()
    sinks.fails = lambda *_: True
    sinks.run(31 * 60, at_once=50)
    assert len(sinks.dead) == 50


def test_a_probe_that_hangs_does_not_keep_the_breaker_open() -> None:
    recovers(in_outage(FailingSinks(how="hang", timeout_ms=100), seconds=50, per_second=1))


@pytest.mark.parametrize("instances", [1, 3])
def test_a_stage_without_retries_is_protected(instances: int) -> None:
    recovers(in_outage(FailingSinks(instances, retry=RetryPolicy(attempts=1))))


@pytest.mark.parametrize("instances", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_long_outage_with_full_buffers_releases_ten_records_a_minute(instances: int) -> None:
    sinks = in_outage(FailingSinks(instances), seconds=10, per_second=2_000)
    sinks.run(300)
    recovers(sinks, dead_max=50)


@pytest.mark.long
@pytest.mark.parametrize("keys", [0, 1, 16])
def test_held_records_move_to_the_instances_that_recover(keys: int) -> None:
    sinks = in_outage(FailingSinks(3, keys))
    sinks.fails = lambda instance, _: instance == 0
    sinks.run(25)
    sinks.check_complete()
    assert len(sinks.dead) <= 10


def test_many_instances_share_the_tolerated_dead_letters() -> None:
    recovers(in_outage(FailingSinks(10), seconds=15))


def test_a_rate_limited_stage_does_not_fill_its_buffer() -> None:
    sinks = in_outage(FailingSinks(queue_records=10, batch=BatchPolicy(records=5)), per_second=50)
    assert sinks.held() < 200


def test_rare_successes_do_not_hide_an_outage() -> None:
    sinks = FailingSinks()
    sinks.fails = lambda _, number: number % 50 != 49
    sinks.run(40, 100)
    recovers(sinks)


@pytest.mark.parametrize("keys", [0, 16])
def test_one_broken_instance_does_not_open_it(keys: int) -> None:
    sinks = FailingSinks(2, keys)
    sinks.fails = lambda instance, _: instance == 0
    sinks.run(10, 20)
    sinks.run(5)
    sinks.check_complete()
    assert not sinks.dead
    assert not sinks.states()


@pytest.mark.parametrize(("how", "count"), [("reject", 500), ("record", 10)])
def test_rejections_and_a_few_failures_do_not_open_it(how: str, count: int) -> None:
    sinks = FailingSinks(how=how)
    sinks.fails = lambda *_: True
    sinks.run(3, at_once=count)
    assert (len(sinks.dead), sinks.states()) == (count, set())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_scattered_bad_records_are_not_held(seed: int) -> None:
    bad = set(Random(seed).sample(range(200), 40))
    sinks = FailingSinks(1 + seed % 3, how=("record", "batch")[seed % 2], seed=seed)
    sinks.fails = lambda _, number: number in bad
    sinks.run(10, at_once=200)
    assert set(sinks.dead) == bad


@pytest.mark.parametrize("instances", [1, 3])
def test_probes_reach_past_a_run_of_bad_records(instances: int) -> None:
    sinks = FailingSinks(instances)
    sinks.fails = lambda _, number: 20 <= number < 220
    sinks.run(40, 20)
    assert sorted(sinks.dead) == list(range(20, 220))
    assert sinks.states() == {"closed"}


@pytest.mark.long
@SHAPES
@pytest.mark.parametrize("after", [0, 30])
def test_a_run_that_no_probe_can_pass_is_released(instances: int, keys: int, after: int) -> None:
    sinks = FailingSinks(instances, keys)
    sinks.fails = lambda _, number: 20 <= number < 50
    sinks.run(200 if keys else 75, at_once=50 + after)
    sinks.check_complete()
    assert sorted(sinks.dead) == list(range(20, 50))


def test_disabling_it_releases_all_records() -> None:
    sinks = in_outage(FailingSinks())
    sinks.apply(1, breaker=None)
    sinks.run(3)
    sinks.check_complete()


def strict_sink() -> Harness:
    bench = Harness()
    bench.services_up("k")
    retry, breaker = RetryPolicy(attempts=1, backoff_ms=10), CircuitBreakerPolicy(failures=1)
    bench.table("src>k", {"src": "up", "k": "me"}, retry=retry, breaker=breaker)
    bench.hello("src>k")
    return bench


def fail(bench: Harness, count: int, kind: FailureKind = FailureKind.RETRY) -> None:
    failures = tuple(Failure(place, kind, "boom") for place in range(count))
    bench.do(CallFinished(bench.one(CallService).call_id, None, failures))


def test_a_record_is_not_held_once_its_successor_is_written() -> None:
    bench = strict_sink()
    bench.frame(1, *["a"] * 21, keyed=True)
    fail(bench, 20)
    assert bench.one(StoreDeadLetter).frame.count == 20


def test_a_failed_redrive_does_not_open_it() -> None:
    bench = strict_sink()
    bench.do(Redeliver(1, "p", "k", frame_of(*"abcde", replay_id=7)))
    fail(bench, 5)
    assert bench.one(StoreDeadLetter).frame.count == 5


def test_a_table_counts_as_its_rows() -> None:
    bench = strict_sink()
    bench.do(ServiceUp("me/k", accepts_tables=True))
    table = replace(frame_of("a"), lane=1, sequence=1, producer_term=1, rows_column=write_u32([50]))
    bench.hear("in", LaneMessage(data=[table]))
    fail(bench, 1)
    assert not bench.got(StoreDeadLetter)
    assert bench.engine.statistics().open["p", "k"].put_off == 50


def test_a_busy_probe_is_repeated_and_a_rejected_one_closes_it() -> None:
    bench = strict_sink()
    bench.frame(1, *"abcde")
    fail(bench, 5)
    bench.do(Tick(), after_ms=1_000)
    bench.do(CallFailed(bench.one(CallService).call_id, CallFailureKind.BUSY, "later"))
    assert not bench.got(CallService)
    bench.do(Tick(), after_ms=1_000)
    fail(bench, 1, FailureKind.REJECT)
    assert [one.state for one in bench.engine.statistics().open["p", "k"].policies] == ["closed"]
