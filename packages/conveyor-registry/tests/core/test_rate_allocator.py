"""The division of a rate limit among sidecars."""

from itertools import combinations
from random import Random

import pytest

from conveyor_registry.core.rate_allocator import RateAllocator
from conveyor_registry.model.rate_shares import SLOTS, Usage


class Sidecars:
    def __init__(self, names: str) -> None:
        self.slots = dict.fromkeys(names, 0)
        self.now_ms = 0
        self.elect()

    def elect(self) -> None:
        self.leader = RateAllocator(100, set(self.slots), self.now_ms + 15_000)

    def settle(self, **demands: float) -> list[float]:
        """Let these sidecars report for three seconds, and return all rates."""
        for _ in range(30):
            self.now_ms += 100
            for name, demand in demands.items():
                usage = Usage("api", self.slots[name], demand, demand > 50)
                self.leader.report(name, self.now_ms, usage, self.now_ms)
                self.slots[name] = self.leader.grant(name, self.now_ms, self.now_ms).slots
        return [100 * slots.bit_count() / SLOTS for slots in self.slots.values()]


def about(*rates: float) -> object:
    return pytest.approx(rates, abs=1)


def test_shares_follow_demand_fairly() -> None:
    sidecars = Sidecars("abc")
    assert sidecars.settle(a=0, b=0, c=0) == about(33, 33, 33)
    assert sidecars.settle(a=10, b=100, c=9_000) == about(10, 45, 45)
    assert sidecars.settle(a=60, b=0, c=0) == about(100, 0, 0)
    assert all(sidecars.slots.values())


def test_a_silent_sidecar_keeps_its_share_until_it_loses_its_instances() -> None:
    sidecars = Sidecars("ab")
    sidecars.settle(a=100, b=100)
    assert sidecars.settle(a=100) == about(50, 50)
    sidecars.elect()
    assert sidecars.settle(a=100) == about(50, 50)
    sidecars.leader.members = {"a"}
    assert sidecars.settle(a=100)[0] == 100
    sidecars.leader.members = {"a", "b"}
    assert sidecars.settle(b=100, a=100) == about(50, 50)
    assert not sidecars.slots["a"] & sidecars.slots["b"]


def test_only_members_get_shares_and_can_pause_the_limit() -> None:
    leader = RateAllocator(100, {"a", "b"}, 0)
    for name, pause_ms in (("a", 0), ("b", 2_000), ("stranger", 9_000)):
        leader.report(name, 1, Usage("api", 0, 1, pause_ms=pause_ms), 0)
    assert leader.grant("stranger", 1, 500) is None
    assert leader.grant("a", 1, 500).pause_ms == 1_500


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_shares_stay_disjoint_when_messages_are_lost_repeated_or_late(seed: int) -> None:
    chance, sidecars = Random(seed), Sidecars("abcd")
    leader, awaited, requests, responses = sidecars.leader, {}, [], []
    for now_ms in range(0, 40_000, 20):
        name = chance.choice("abcd")
        if not requests or chance.random() < 0.3:
            awaited[name] = now_ms
            requests.append(
                (name, now_ms, Usage("api", sidecars.slots[name], chance.choice((0, 9, 99))))
            )
        name, sequence, usage = chance.choice(requests[-8:])
        leader.report(name, sequence, usage, now_ms)
        responses.append((name, sequence, leader.grant(name, sequence, now_ms)))
        name, sequence, grant = chance.choice(responses[-8:])
        if grant and awaited[name] == sequence:
            sidecars.slots[name], awaited[name] = grant.slots, None
        assert not any(a & b for a, b in combinations(sidecars.slots.values(), 2))
    sidecars.now_ms = 40_000
    assert sidecars.settle(a=99, b=99, c=99, d=99) == about(25, 25, 25, 25)
