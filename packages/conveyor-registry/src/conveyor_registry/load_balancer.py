"""`LoadBalancer`: which instance of a service to call next.

What for: callers that know a list of services and want one. Healthy ones are taken; if there are
none, those that may still work (degraded, unknown); if there are none either, all of them, because
health can be wrong about everybody at once (Envoy's panic mode) and no answer never is right.

Each distinct set of candidates has its own rotation, so lists that alternate do not disturb each
other. A set that is new continues from what its instances received before, so lists that keep
changing starve no instance either. Both memories are bounded and drop the least recently used.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import TypeVar

from conveyor_raft.router import ServiceHealth
from conveyor_registry.core.balance import after, heaviest
from conveyor_registry.views import RegisteredService

NAMES_MAX = 1_024
"""How many lists keep their own rotation."""
INSTANCES_MAX = 100_000
WEIGHT_LABEL = "weight"
WEIGHT_MAX = 1_000_000

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class _Place:
    last: str | None = None
    credit: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _History:
    """What one instance has received, across all lists."""

    last_pick: int = 0
    credit: int = 0


class LoadBalancer:
    """Round robin and smooth weighted round robin over registered services."""

    def __init__(self) -> None:
        self._places: OrderedDict[tuple[str, frozenset[str]], _Place] = OrderedDict()
        self._histories: OrderedDict[str, _History] = OrderedDict()
        self._picks = count(1)

    @classmethod
    def new(cls) -> LoadBalancer:
        """A balancer that has picked nobody yet."""
        return cls()

    def select(self, services: Sequence[RegisteredService]) -> str | None:
        """The endpoint whose turn it is; None: there are no services."""
        chosen = _choices(services)
        if not chosen:
            return None
        place = self._place(chosen)
        if place.last is None:
            place.last = min(sorted(chosen), key=lambda one: self._history(one).last_pick)
        else:
            place.last = after(list(chosen), place.last)
        self._history(place.last).last_pick = next(self._picks)
        return chosen[place.last].endpoint

    def select_weighted(self, services: Sequence[RegisteredService]) -> str | None:
        """The endpoint whose turn it is by the label ``weight`` (default 1; 0 takes no calls).

        None: there are no services, or none has a weight above 0.
        """
        chosen = {
            service_id: one for service_id, one in _choices(services).items() if weight_of(one) > 0
        } or _choices([one for one in services if weight_of(one) > 0])
        if not chosen:
            return None
        weights = {service_id: weight_of(one) for service_id, one in chosen.items()}
        credit = self._place(chosen).credit
        if not credit:
            credit.update({one: self._history(one).credit for one in chosen})
        best = heaviest(weights, credit)
        for service_id, amount in credit.items():
            self._history(service_id).credit = amount
        return None if best is None else chosen[best].endpoint

    def _place(self, chosen: Mapping[str, RegisteredService]) -> _Place:
        name = min(one.service_name for one in chosen.values())
        return _use(self._places, (name, frozenset(chosen)), _Place, NAMES_MAX)

    def _history(self, service_id: str) -> _History:
        return _use(self._histories, service_id, _History, INSTANCES_MAX)


def _use(cache: OrderedDict[K, V], key: K, kind: type[V], size_max: int) -> V:
    """Return an entry of an LRU cache, and create it if it is missing."""
    if key in cache:
        cache.move_to_end(key)
    else:
        cache[key] = kind()
        if len(cache) > size_max:
            cache.popitem(last=False)
    return cache[key]


def weight_of(service: RegisteredService) -> int:
    """The service's weight; what is no number from 0 to a million counts as 1."""
    text = service.labels.get(WEIGHT_LABEL, "1")
    return int(text) if text.isdecimal() and int(text) <= WEIGHT_MAX else 1


def _choices(services: Sequence[RegisteredService]) -> dict[str, RegisteredService]:
    healthy = [one for one in services if one.health is ServiceHealth.HEALTHY]
    working = [one for one in services if one.health is not ServiceHealth.UNHEALTHY]
    return {one.service_id: one for one in healthy or working or services}
