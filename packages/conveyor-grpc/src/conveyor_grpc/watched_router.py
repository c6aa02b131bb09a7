"""Spreads the watch streams of all clients across the routers.

Each client ranks the routers by a hash of its own random number and their addresses (rendezvous
hashing). When a router leaves, only its clients move, and they spread across the others. When a
router joins, only the clients that prefer it move.

After a stream ends, the client avoids that router for a random time, so that clients do not all
return at once.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from hashlib import blake2b

AVOID_MIN_S, AVOID_MAX_S = 10.0, 40.0
"""A router that recovers gets its watches back within this time."""


class WatchedRouter:
    """One client's choice of router. Times are seconds on any monotonic clock."""

    def __init__(self, number: int | None = None) -> None:
        """Create a chooser. `number` distinguishes clients and is random by default."""
        self._number = random.getrandbits(64) if number is None else number
        self._avoided: dict[str, float] = {}
        self._known: frozenset[str] = frozenset()

    def choose(self, routers: Iterable[str], now_s: float) -> str:
        """Return the highest-ranked router that is not being avoided.

        A newly discovered router is avoided for a random time first, so that clients do not all
        move to it at once.
        """
        known = frozenset(routers)
        for address in known - self._known if self._known else ():
            self.avoid(address, now_s, 0.0)
        self._known = known
        self._avoided = {
            address: until_s
            for address, until_s in self._avoided.items()
            if address in known and until_s > now_s
        }
        return min(known, key=lambda one: (self._avoided.get(one, 0.0), self.rank(one)))

    def avoid(self, address: str, now_s: float, least_s: float = AVOID_MIN_S) -> None:
        """Prefer other routers for a random time, if there are any."""
        self._avoided[address] = now_s + random.uniform(least_s, AVOID_MAX_S)

    def rank(self, address: str) -> bytes:
        """Return a router's sort key. Lower is preferred."""
        return blake2b(f"{self._number} {address}".encode(), digest_size=8).digest()
