"""Weighted rendezvous hashing, which `LoadBalancer` and the sidecars share.

Each member draws a pseudo-random score for a key, scaled by its weight, and the highest score wins.
A score depends only on its member and key. Processes therefore agree without coordination, and
adding, removing or reweighting a member moves keys only to or from that member.

Processes of different releases must agree too, so the scores must never change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from hashlib import blake2b
from math import log
from typing import Generic, TypeVar

M = TypeVar("M", str, int)

_MASK = (1 << 64) - 1
_MEMBER_SALT = b"42912"
"""Chosen so that the 24 key buckets of tables spread well over the first few instances."""


class ConsistentHash(Generic[M]):
    """Maps keys to members in proportion to their weights, of which one must be positive."""

    def __init__(self, weights: Mapping[M, int]) -> None:
        self._by_weight: dict[int, list[tuple[int, M]]] = defaultdict(list)
        for member, weight in weights.items():
            if weight > 0:
                seed = _odd_hash(str(member).encode(), _MEMBER_SALT)
                self._by_weight[weight].append((seed, member))

    def owner(self, key: bytes) -> M:
        """Return the member that gets a key."""
        hashed = _odd_hash(key)
        scores = []
        for weight, members in self._by_weight.items():
            draw, winner = max([(seed * hashed & _MASK, member) for seed, member in members])
            scores.append((log(draw / _MASK) / weight, winner))
        return max(scores)[1]


def _odd_hash(data: bytes, salt: bytes = b"") -> int:
    return int.from_bytes(blake2b(data, digest_size=8, salt=salt).digest()) | 1
