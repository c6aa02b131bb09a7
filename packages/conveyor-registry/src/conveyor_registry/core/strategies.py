"""The load-balancing strategies that `LoadBalancer` and the sidecars share.

A selection has three steps. `with_spillover` decides whether to leave the preferred zone, `best`
keeps the targets that a strategy rates best, and `next_in_turn` breaks the tie by weight. None of
them changes anything, so a selection can be predicted. `charge` records it.

The turns are nginx's smooth weighted round robin, extended to selections of different sizes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from conveyor_registry.model.load_balancing import Strategy

SPILL_MS = 100
"""A zone is overloaded if its delay exceeds twice that of another zone by this much."""
_HALF_LIFE_MS = 5_000
_SMOOTHING = 0.3


@dataclass(slots=True, eq=False)
class Target:
    """One sender's view of an instance.

    Attributes:
        weight: Its relative capacity, above 0.
        load: The work in flight, in any unit.
        oldest_ms: When the oldest work in flight was sent.
        credit: Its claim to the next turn.
    """

    weight: int = 1
    load: int = 0
    oldest_ms: float = 0
    credit: int = 0
    _latency_ms: float = 0
    _observed_ms: float = 0

    def observe(self, latency_ms: float, now_ms: float) -> None:
        """Record a response time. The estimate rises immediately and falls gradually."""
        before = self._estimate_ms(now_ms)
        self._latency_ms = max(latency_ms, before + _SMOOTHING * (latency_ms - before))
        self._observed_ms = now_ms

    def delay_ms(self, now_ms: float) -> float:
        """Return the expected response time, which grows while a response is overdue."""
        return max(self._estimate_ms(now_ms), now_ms - self.oldest_ms if self.load else 0)

    def _estimate_ms(self, now_ms: float) -> float:
        """Return the latency, decayed so that an avoided instance is eventually measured again."""
        return self._latency_ms * float(0.5 ** ((now_ms - self._observed_ms) / _HALF_LIFE_MS))


T = TypeVar("T", bound=Target)


def with_spillover(near: Sequence[T], far: Sequence[T], now_ms: float) -> Sequence[T]:
    """Return the `near` targets, and the `far` ones too if the near ones are overloaded.

    The comparison is relative, because a slow dependency delays all zones alike.
    """
    if not (near and far):
        return near or far
    if not all(one.load for one in near):
        return near
    near_ms, far_ms = (min([one.delay_ms(now_ms) for one in some]) for some in (near, far))
    return [*near, *far] if near_ms > 2 * far_ms + SPILL_MS else near


def best(strategy: Strategy, targets: Sequence[T], now_ms: float) -> Sequence[T]:
    """Return the targets that a strategy rates best. Work without a key is not hashed."""
    if strategy is Strategy.WEIGHTED or len(targets) < 2:
        return targets
    if strategy is Strategy.LATENCY:
        costs = [max(1, one.delay_ms(now_ms)) * (one.load + 1) / one.weight for one in targets]
    else:
        costs = [one.load / one.weight for one in targets]
    lowest = min(costs)
    return [one for one, cost in zip(targets, costs, strict=True) if cost == lowest]


def next_in_turn(targets: Sequence[T]) -> T:
    """Return the target whose turn it is. There must be at least one."""
    return max(targets, key=lambda one: one.credit + one.weight)


def charge(targets: Sequence[Target], chosen: Target, size: int = 1) -> None:
    """Record that one of the targets has taken its turn, with this much work."""
    for one in targets:
        one.credit += one.weight * size
        chosen.credit -= one.weight * size
