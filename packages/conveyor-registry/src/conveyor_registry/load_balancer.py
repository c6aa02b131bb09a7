"""Client-side load balancing across the instances of a service.

The balancer prefers healthy instances. If there are none, it uses degraded and unknown ones, and if
there are none of those either, it uses all instances. Health checks can be wrong about every
instance at once, and returning nothing is never the better choice (compare Envoy's panic mode).

Each distinct set of candidates has its own rotation, so alternating lists do not interfere with
each other. A new set continues from the history of its instances, so constantly changing lists do
not starve an instance either. Both the rotations and the histories are kept in bounded LRU caches.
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
"""The maximum number of candidate sets that keep their own rotation."""
INSTANCES_MAX = 100_000
WEIGHT_LABEL = "weight"
WEIGHT_MAX = 1_000_000

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class _Rotation:
    last: str | None = None
    credit: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _History:
    """What one instance has received, across all lists."""

    last_pick: int = 0
    credit: int = 0


class LoadBalancer:
    """Selects a service instance by round robin or smooth weighted round robin.

    Healthy instances are preferred, then degraded or unknown ones. If all instances are unhealthy,
    the balancer still selects one.

    ```python
    balancer = LoadBalancer()
    endpoint = balancer.select(await registry.get_services_by_name("prices"))
    ```
    """

    def __init__(self) -> None:
        self._rotations: OrderedDict[tuple[str, frozenset[str]], _Rotation] = OrderedDict()
        self._histories: OrderedDict[str, _History] = OrderedDict()
        self._picks = count(1)

    @classmethod
    def new(cls) -> LoadBalancer:
        """Create a balancer with no selection history."""
        return cls()

    def select(self, services: Sequence[RegisteredService]) -> str | None:
        """Return the next endpoint in round-robin order, or None if the list is empty."""
        chosen = _choices(services)
        if not chosen:
            return None
        rotation = self._rotation(chosen)
        if rotation.last is None:
            rotation.last = min(sorted(chosen), key=lambda one: self._history(one).last_pick)
        else:
            rotation.last = after(list(chosen), rotation.last)
        self._history(rotation.last).last_pick = next(self._picks)
        return chosen[rotation.last].endpoint

    def select_weighted(self, services: Sequence[RegisteredService]) -> str | None:
        """Return the next endpoint, weighted by the label `weight` (default 1).

        A service with weight 0 is never selected. Returns None if no service has a positive weight.
        """
        chosen = {
            service_id: one for service_id, one in _choices(services).items() if weight_of(one) > 0
        } or _choices([one for one in services if weight_of(one) > 0])
        if not chosen:
            return None
        weights = {service_id: weight_of(one) for service_id, one in chosen.items()}
        credit = self._rotation(chosen).credit
        if not credit:
            credit.update({one: self._history(one).credit for one in chosen})
        best = heaviest(weights, credit)
        for service_id, amount in credit.items():
            self._history(service_id).credit = amount
        return None if best is None else chosen[best].endpoint

    def _rotation(self, chosen: Mapping[str, RegisteredService]) -> _Rotation:
        name = min(one.service_name for one in chosen.values())
        return _use(self._rotations, (name, frozenset(chosen)), _Rotation, NAMES_MAX)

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
    """Return a service's weight, or 1 if the label is not an integer from 0 to 1,000,000."""
    text = service.labels.get(WEIGHT_LABEL, "1")
    return int(text) if text.isdecimal() and int(text) <= WEIGHT_MAX else 1


def _choices(services: Sequence[RegisteredService]) -> dict[str, RegisteredService]:
    healthy = [one for one in services if one.health is ServiceHealth.HEALTHY]
    working = [one for one in services if one.health is not ServiceHealth.UNHEALTHY]
    return {one.service_id: one for one in healthy or working or services}
