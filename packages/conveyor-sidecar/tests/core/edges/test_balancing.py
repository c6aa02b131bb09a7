"""Where an unordered edge sends its records, measured on real engines in virtual time."""

import pytest

from conveyor_registry.model.load_balancing import LoadBalancing
from sidecar_harness.fleet import Fleet, Sink


def fleet(*sinks: Sink, zone: str = "", **policy: object) -> Fleet:
    return Fleet(sinks, zone, load_balancing=LoadBalancing(**policy) if policy else None)


@pytest.mark.long
@pytest.mark.parametrize(("record_ms", "call_ms"), [(1, 0), (0.2, 0), (0.2, 50)])
def test_a_slow_instance_does_not_hold_back_the_others(record_ms, call_ms):
    running = fleet(*[Sink(record_ms, call_ms)] * 3, Sink(10 * record_ms, 10 * call_ms))
    running.run(20)
    best = 3.1 * 1000 / (record_ms + call_ms / 2_000)
    assert sum(running.run(10)) / 10 >= 0.9 * best


def test_a_straggler_that_recovers_gets_its_share_back():
    slow = Sink()
    running = fleet(Sink(0.2), Sink(0.2), slow)
    for slow.record_ms in (0.2, 2, 0.2):
        running.run(8)
    assert min(running.run(4)) > 0.8 * 20_000


def test_equal_instances_with_a_fixed_cost_per_call_are_not_stragglers():
    running = fleet(*[Sink(0, 100)] * 3)
    running.run(5)
    assert min(running.run(3)) > 0.9 * 60_000


@pytest.mark.parametrize("strategy", [None, "weighted", "least-loaded"])
def test_weights_apply_from_the_first_records(strategy):
    running = fleet(Sink(weight=100), Sink(weight=10), Sink(weight=0), strategy=strategy)
    assert running.run(1, per_second=23) == [20, 2, 0]


@pytest.mark.parametrize(("strategy", "ratio"), [(None, 1), ("weighted", 3)])
def test_only_the_weighted_strategy_keeps_its_shares_under_overload(strategy, ratio):
    heavy, light = fleet(Sink(0.2, weight=3), Sink(0.2), strategy=strategy).run(10)
    assert heavy / light == pytest.approx(ratio, rel=0.15)


@pytest.mark.parametrize("weight", [0, 1])
def test_an_instance_that_hangs_is_not_waited_for(weight):
    running = fleet(Sink(call_ms=10**9), Sink(weight=weight), strategy="weighted")
    assert running.run(8, per_second=20)[1] > 150


def test_standbys_work_if_there_is_no_other_instance():
    assert fleet(Sink(weight=0), Sink(weight=0)).run(1, per_second=21) == [10, 10]


def test_latency_avoids_a_slow_instance_even_while_it_is_idle():
    slow, fast = fleet(Sink(call_ms=30), Sink(), strategy="latency").run(3, per_second=20)
    assert 0 < slow < fast / 10


@pytest.mark.parametrize(
    ("zone", "policy", "used"),
    [
        ("a", {}, "a"),
        ("", {}, "abc"),
        ("unknown", {}, "abc"),
        ("a", {"prefer_own_zone": False}, "abc"),
        ("a", {"zones": ["b", "c"]}, "bc"),
        ("b", {"zones": ["b", "c"]}, "b"),
        ("a", {"zones": ["unknown"]}, "a"),
    ],
)
def test_the_preferred_zone_gets_a_light_load(zone, policy, used):
    written = fleet(*[Sink(zone=one) for one in "abc"], zone=zone, **policy).run(1, per_second=30)
    assert "".join(one for one, count in zip("abc", written, strict=True) if count) == used


@pytest.mark.long
@pytest.mark.parametrize("strategy", [None, "weighted", "latency"])
def test_an_overloaded_zone_spills_over_until_the_load_falls(strategy):
    running = fleet(Sink(10, zone="a"), Sink(10, zone="b"), zone="a", strategy=strategy)
    running.run(2, per_second=150)
    near, far = running.run(4, per_second=150)
    assert near > 350
    assert near + far > 550
    running.run(2, per_second=20)
    assert running.run(1, per_second=20) == [20, 0]


def test_a_delay_in_all_zones_is_no_reason_to_spill_over():
    running = fleet(Sink(0, 300, "a"), Sink(0, 300, "b"), zone="a")
    running.run(6, per_second=20)
    near, far = running.run(6, per_second=20)
    assert far < near / 10
