"""Round robin, weights and health in `LoadBalancer`."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import suppress
from datetime import timedelta

import pytest

from conveyor_raft.router import ServiceHealth, ServiceType
from conveyor_registry import LoadBalancer, RegisteredService
from conveyor_registry.load_balancer import NAMES_MAX, weight_of


def service(service_id, health=ServiceHealth.HEALTHY, name="svc", **labels):
    return RegisteredService(
        service_id=service_id,
        service_name=name,
        service_type=ServiceType.TRANSFORM,
        endpoint=f"{service_id}:1",
        labels=labels,
        health=health,
        group_id=None,
        registered_at=None,
        last_heartbeat=None,
        lease_duration=timedelta(seconds=30),
    )


def test_everybody_has_a_turn_also_when_the_list_changes():
    """Round robin follows service IDs, not list positions."""
    balancer = LoadBalancer.new()
    three = [service("c"), service("a"), service("b")]
    assert [balancer.select(three) for _ in range(4)] == ["a:1", "b:1", "c:1", "a:1"]
    assert balancer.select([service("c"), service("a")]) == "c:1"
    assert balancer.select([]) is None


def test_health_decides_and_panic_does_not():
    """Healthy services are preferred, then degraded ones, then unhealthy ones."""
    balancer = LoadBalancer()
    ill, slow, well = (
        service("ill", ServiceHealth.UNHEALTHY),
        service("slow", ServiceHealth.DEGRADED),
        service("well"),
    )
    assert {balancer.select([ill, slow, well]) for _ in range(3)} == {"well:1"}
    assert {balancer.select([ill, slow]) for _ in range(3)} == {"slow:1"}
    assert balancer.select([ill]) == "ill:1"


def test_weights_come_from_a_label():
    """Calls follow the `weight` label; the default is 1, and weight 0 gets no calls."""
    balancer = LoadBalancer()
    both = [service("a", weight="3"), service("b")]
    assert Counter(balancer.select_weighted(both) for _ in range(8)) == {"a:1": 6, "b:1": 2}
    assert balancer.select_weighted([service("a", weight="0"), service("b")]) == "b:1"
    assert balancer.select_weighted([service("a", weight="0")]) is None
    assert balancer.select_weighted([]) is None


def test_a_weightless_healthy_one_does_not_hide_a_working_one():
    """A degraded service is preferred to a healthy one with weight 0."""
    drained = service("a", weight="0")
    slow = service("b", ServiceHealth.DEGRADED)
    assert LoadBalancer().select_weighted([drained, slow]) == "b:1"


@pytest.mark.parametrize(
    ("text", "weight"), [("5", 5), ("-1", 1), ("many", 1), ("1000001", 1), ("0", 0)]
)
def test_weights_are_bounded(text, weight):
    """An invalid or out-of-range weight counts as 1."""
    assert weight_of(service("a", weight=text)) == weight


def test_memory_is_bounded():
    """The balancer keeps state for a bounded number of service names."""
    balancer = LoadBalancer()
    for number in range(NAMES_MAX + 10):
        balancer.select([service("a", name=f"n{number}")])
    assert len(balancer._rotations) == NAMES_MAX


@pytest.mark.parametrize("method", ["select", "select_weighted"])
@pytest.mark.parametrize("lists", [("abc", "def"), ("abc", "bcd", "a"), ("ab", "abcdef")])
def test_lists_that_alternate_are_each_balanced(method, lists):
    pick = getattr(LoadBalancer(), method)
    picks = {ids: Counter() for ids in lists}
    for _ in range(600):
        for ids in lists:
            picks[ids][pick([service(one) for one in ids])] += 1
    for ids, counts in picks.items():
        assert counts == {f"{one}:1": pytest.approx(600 / len(ids), abs=2) for one in ids}


@pytest.mark.long
@pytest.mark.parametrize(("method", "share"), [("select", 1), ("select_weighted", 3)])
def test_lists_that_never_repeat_starve_no_instance(method, share):
    pick, picks = getattr(LoadBalancer(), method), Counter()
    chance = random.Random(1)
    zones = [
        [service(f"{zone}{n}", weight="3" if n < 15 else "1") for n in range(30)] for zone in "ab"
    ]
    for _ in range(1_200):
        for zone in zones:
            picks[pick(chance.sample(zone, 20))] += 1
    light = 1_200 / (15 * share + 15)
    assert picks == {
        one.endpoint: pytest.approx(light * (share if weight_of(one) == 3 else 1), abs=3)
        for zone in zones
        for one in zone
    }


def test_least_loaded_counts_the_requests_in_flight():
    balancer, both = LoadBalancer("least-loaded"), [service("a"), service("b")]
    with balancer.request(both) as busy:
        assert busy not in {balancer.select(both) for _ in range(4)}
    assert len({balancer.select(both) for _ in range(4)}) == 2


@pytest.mark.parametrize("fails", [False, True])
def test_latency_avoids_a_slow_or_quickly_failing_instance_but_retries_it(fails):
    now, picks = [0.0], Counter()
    balancer = LoadBalancer("latency", clock=lambda: now[0])
    for _ in range(500):
        with suppress(OSError), balancer.request([service("bad"), service("good")]) as endpoint:
            picks[endpoint] += 1
            if fails and endpoint == "bad:1":
                raise OSError
            now[0] += 1 if endpoint == "bad:1" else 0.1
    assert 2 <= picks["bad:1"] <= 5


@pytest.mark.parametrize("strategy", [None, "weighted", "least-loaded", "latency"])
def test_the_own_zone_is_preferred_until_it_is_overloaded_or_unhealthy(strategy):
    now = [0.0]
    balancer = LoadBalancer(strategy, zone="a", clock=lambda: now[0])
    near, far = service("near", zone="a"), service("far", zone="b")
    with balancer.request([near, far]):
        assert {balancer.select([near, far]) for _ in range(4)} == {"near:1"}
        now[0] = 1
        assert "far:1" in {balancer.select([near, far]) for _ in range(4)}
    assert balancer.select([service("near", ServiceHealth.UNHEALTHY, zone="a"), far]) == "far:1"


def test_only_the_keys_of_an_unhealthy_instance_move_whatever_the_order_of_the_list():
    def owners(*services):
        return [LoadBalancer("consistent-hash").select(services, key=str(n)) for n in range(200)]

    before = owners(service("a"), service("b"), service("c"))
    after = owners(service("c"), service("b", ServiceHealth.UNHEALTHY), service("a"))
    assert {old for old, new in zip(before, after, strict=True) if old != new} == {"b:1"}
    assert "b:1" not in after


def test_a_standby_replaces_unhealthy_instances():
    balancer, standby = LoadBalancer("weighted"), service("a", weight="0")
    assert balancer.select([standby, service("b", ServiceHealth.DEGRADED)]) == "b:1"
    assert balancer.select([standby, service("b", ServiceHealth.UNHEALTHY)]) == "a:1"


def test_misuse_is_rejected():
    with pytest.raises(ValueError, match="use one of least-loaded, weighted"):
        LoadBalancer("fastest")
    with pytest.raises(ValueError, match="omit `zone`"):
        LoadBalancer("consistent-hash", zone="a")
    for strategy, key in (("consistent-hash", None), ("weighted", b"")):
        with pytest.raises(ValueError, match="`key`"):
            LoadBalancer(strategy).select([service("a")], key=key)
    with pytest.raises(LookupError, match="no instance"), LoadBalancer().request([]):
        pass
