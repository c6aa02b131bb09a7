"""Client-side load balancing across the instances of a service.

The balancer prefers healthy instances. If there are none, it uses degraded and unknown ones, and if
there are none of those either, it uses all instances. Health checks can be wrong about every
instance at once, and returning nothing is never the better choice (compare Envoy's panic mode).

Each distinct set of candidates has its own rotation, so alternating lists do not interfere with
each other. A new set continues from the history of its instances, so constantly changing lists do
not starve an instance either. Both the rotations and the histories are kept in bounded LRU caches.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import TypeVar

from conveyor_raft.router import ServiceHealth
from conveyor_registry.core.balance import after, heaviest
from conveyor_registry.core.consistent_hash import ConsistentHash
from conveyor_registry.core.strategies import Target, best, with_spillover
from conveyor_registry.model import load_balancing
from conveyor_registry.model.load_balancing import Strategy, weight_in, zone_in
from conveyor_registry.views import RegisteredService

NAMES_MAX = 1_024
"""The maximum number of candidate sets that keep their own rotation."""
INSTANCES_MAX = 100_000
WEIGHT_LABEL = load_balancing.WEIGHT_LABEL
WEIGHT_MAX = load_balancing.WEIGHT_MAX
FAILURE_MS = 1_000
"""The minimum latency of a failed request, so that failing quickly attracts no traffic."""

K = TypeVar("K")
V = TypeVar("V")


@dataclass(slots=True)
class _Rotation:
    last: str | None = None
    credit: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class _History(Target):
    """What one instance has received, across all lists."""

    last_pick: int = 0
    started_ms: list[float] = field(default_factory=list)
    """When each request in flight started, oldest first."""


class LoadBalancer:
    """Selects a service instance. It is thread-safe.

    Healthy instances are preferred, then degraded or unknown ones. If all instances are unhealthy,
    the balancer still selects one.

    ```python
    balancer = LoadBalancer()
    endpoint = balancer.select(await registry.get_services_by_name("prices"))
    ```

    Args:
        strategy: `weighted`, `least-loaded`, `latency` or `consistent-hash`, which all use the
            label `weight`. The default is round robin.
        zone: Prefer instances with this `zone` label while they keep up.
        clock: Returns monotonic seconds, for measuring requests.
    """

    def __init__(
        self,
        strategy: str | None = None,
        *,
        zone: str | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        if strategy not in (None, *Strategy):
            raise ValueError(f"unknown strategy {strategy!r}; use one of {', '.join(Strategy)}")
        if zone and strategy == Strategy.CONSISTENT_HASH:
            raise ValueError("consistent-hash gives a key one instance in all zones; omit `zone`")
        self._strategy = None if strategy is None else Strategy(strategy)
        self._zone = zone or None
        self._clock = clock
        self._lock = threading.Lock()
        self._rotations: OrderedDict[tuple[str, frozenset[str]], _Rotation] = OrderedDict()
        self._histories: OrderedDict[str, _History] = OrderedDict()
        self._picks = count(1)

    @classmethod
    def new(cls) -> LoadBalancer:
        """Create a balancer with no selection history."""
        return cls()

    def select(
        self, services: Sequence[RegisteredService], *, key: str | bytes | None = None
    ) -> str | None:
        """Return the next endpoint, or None if the list is empty.

        `consistent-hash` requires a `key`. `least-loaded` and `latency` learn only from `request`.
        """
        with self._lock:
            service = self._select(services, self._strategy, key)
        return None if service is None else service.endpoint

    def select_weighted(self, services: Sequence[RegisteredService]) -> str | None:
        """Return the next endpoint, weighted by the label `weight` (default 1).

        A service with weight 0 is never selected. Returns None if no service has a positive weight.
        """
        with self._lock:
            service = self._select([*filter(weight_of, services)], Strategy.WEIGHTED, None)
        return None if service is None else service.endpoint

    @contextmanager
    def request(
        self, services: Sequence[RegisteredService], *, key: str | bytes | None = None
    ) -> Iterator[str]:
        """Select an endpoint, and measure the `with` block as one request to it.

        Raises:
            LookupError: The list is empty.
        """
        with self._lock:
            service = self._select(services, self._strategy, key)
            if service is None:
                raise LookupError("no instance to select; check that the service is registered")
            history, started_ms = self._history(service.service_id), self._clock() * 1000
            history.started_ms.append(started_ms)
        latency_min_ms = 0
        try:
            yield service.endpoint
        except Exception:
            latency_min_ms = FAILURE_MS
            raise
        finally:
            with self._lock:
                now_ms = self._clock() * 1000
                history.started_ms.remove(started_ms)
                history.observe(max(latency_min_ms, now_ms - started_ms), now_ms)

    def _select(
        self,
        services: Sequence[RegisteredService],
        strategy: Strategy | None,
        key: str | bytes | None,
    ) -> RegisteredService | None:
        if (key is None) == (strategy is Strategy.CONSISTENT_HASH):
            raise ValueError("pass a `key` if and only if the strategy is consistent-hash")
        if not isinstance(key, str | bytes | None):
            raise TypeError(f"the key must be str or bytes, not {type(key).__name__}")
        if strategy is not None:
            working = [one for one in services if one.health is not ServiceHealth.UNHEALTHY]
            services = [*filter(weight_of, working or services)] or services
        chosen = _choices(services)
        if not chosen:
            return None
        if key is not None:
            hashed = ConsistentHash({name: weight_of(one) or 1 for name, one in chosen.items()})
            return chosen[hashed.owner(key.encode() if isinstance(key, str) else key)]
        if self._zone or strategy in (Strategy.LEAST_LOADED, Strategy.LATENCY):
            chosen = self._best(chosen, strategy or Strategy.WEIGHTED)
        return chosen[self._next(chosen) if strategy is None else self._next_weighted(chosen)]

    def _best(
        self, chosen: Mapping[str, RegisteredService], strategy: Strategy
    ) -> dict[str, RegisteredService]:
        """Narrow the instances by zone and strategy."""
        now_ms = self._clock() * 1000
        services = {self._history(service_id): one for service_id, one in chosen.items()}
        near: list[_History] = []
        far: list[_History] = []
        for history, service in services.items():
            history.weight, history.load = weight_of(service) or 1, len(history.started_ms)
            history.oldest_ms = history.started_ms[0] if history.load else now_ms
            (near if zone_in(service.labels) == self._zone else far).append(history)
        tied = best(strategy, with_spillover(near, far, now_ms), now_ms)
        return {services[one].service_id: services[one] for one in tied}

    def _next(self, chosen: Mapping[str, RegisteredService]) -> str:
        rotation = self._rotation(chosen)
        if rotation.last is None:
            rotation.last = min(sorted(chosen), key=lambda one: self._history(one).last_pick)
        else:
            rotation.last = after(list(chosen), rotation.last)
        self._history(rotation.last).last_pick = next(self._picks)
        return rotation.last

    def _next_weighted(self, chosen: Mapping[str, RegisteredService]) -> str:
        credit = self._rotation(chosen).credit
        if not credit:
            credit.update({one: self._history(one).credit for one in chosen})
        found = heaviest({name: weight_of(one) or 1 for name, one in chosen.items()}, credit)
        assert found is not None
        for service_id, amount in credit.items():
            self._history(service_id).credit = amount
        return found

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
    return weight_in(service.labels)


def _choices(services: Sequence[RegisteredService]) -> dict[str, RegisteredService]:
    healthy = [one for one in services if one.health is ServiceHealth.HEALTHY]
    working = [one for one in services if one.health is not ServiceHealth.UNHEALTHY]
    return {one.service_id: one for one in healthy or working or services}
