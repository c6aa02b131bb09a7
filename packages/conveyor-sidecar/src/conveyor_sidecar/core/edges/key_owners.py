"""Assigns the key groups of an ordered edge to instances.

All producers must agree without communicating, so an assignment depends only on the routing table.
The default is the key group modulo the number of instances, as in every release. Consistent hashing
needs a manifest key, which sidecars that lack it cannot read, so the two never share an edge.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

from conveyor_registry.core.consistent_hash import ConsistentHash
from conveyor_sidecar.core.edges.order import KEY_GROUPS


def key_owner(indexes: Sequence[int], weights: Mapping[int, int] | None) -> Callable[[int], int]:
    """Return the function that maps a turn to one of the instances `indexes`, which ascend.

    With `weights`, it hashes consistently. Instances without a weight get keys only if none has
    one.
    """
    if weights is None:
        return lambda turn: indexes[turn % KEY_GROUPS % len(indexes)]
    weighted = tuple((index, weights[index]) for index in indexes if index in weights)
    return _consistent(weighted or tuple((index, 1) for index in indexes))


@lru_cache(maxsize=16)
def _consistent(weights: tuple[tuple[int, int], ...]) -> Callable[[int], int]:
    hashed = ConsistentHash(dict(weights))
    owners = array("i", [-1]) * KEY_GROUPS

    def owner(turn: int) -> int:
        group = turn % KEY_GROUPS
        if owners[group] < 0:
            owners[group] = hashed.owner(group.to_bytes(2))
        return owners[group]

    return owner
