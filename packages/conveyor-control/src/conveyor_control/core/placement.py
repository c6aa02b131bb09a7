"""Place vnodes on nodes evenly, with as few moves as possible.

The leader computes a placement when membership changes and stores it for the other nodes. Since the
previous placement is always available, this does better than hashing: each node gets its share to
within one vnode, a new node takes its share without any other move, and a lost node's vnodes go to
the least loaded nodes. Balancing failure domains of unequal size can cost one extra move.

The algorithm first computes each node's share by dealing vnodes one at a time to the node with the
lowest load relative to its capacity (Webster's method, under which a new node never increases
another node's share). Ties go to the least loaded failure domain. Nodes then keep their current
vnodes up to their share, and a hash selects the surplus, so that it is not a run of neighbours.
Free vnodes are assigned in dealing order, which spreads neighbours across nodes and domains, so the
few partitions of a small topic are not lost together.

This module is deterministic and performs no I/O.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from heapq import heapify, heapreplace
from typing import NamedTuple

from conveyor_control.members import NodeId


class NodeCapacity(NamedTuple):
    """A node that can own vnodes."""

    node_id: NodeId
    capacity: float = 1.0
    """The node's relative weight. A node with capacity 0 gets no vnodes."""
    failure_domain: str = ""


def place(
    count: int, nodes: Iterable[NodeCapacity], present: Mapping[int, NodeId] | None = None
) -> dict[int, NodeId]:
    """Return an owner for each of `count` vnodes, with minimal moves from `present`.

    Raises:
        ValueError: No node has a positive capacity.
    """
    present = present or {}
    places = {node.node_id: node for node in nodes if node.capacity > 0}
    if not places:
        raise ValueError("no node has capacity for vnodes")
    held: defaultdict[NodeId, list[int]] = defaultdict(list)
    for vnode in range(count):
        if present.get(vnode) in places:
            held[present[vnode]].append(vnode)
    dealt = _deal(count, places, {node: len(vnodes) for node, vnodes in held.items()})
    shares = Counter(dealt)
    owners: dict[int, NodeId] = {}
    for node, vnodes in held.items():
        if len(vnodes) > shares[node]:
            vnodes.sort(key=lambda vnode: _weight(vnode, node))
        kept = vnodes[: shares[node]]
        owners.update(dict.fromkeys(kept, node))
        shares[node] -= len(kept)
    free = (vnode for vnode in range(count) if vnode not in owners)
    for node in dealt:
        if shares[node]:
            shares[node] -= 1
            owners[next(free)] = node
    return dict(sorted(owners.items()))


def _deal(
    count: int, places: Mapping[NodeId, NodeCapacity], held: Mapping[NodeId, int]
) -> list[NodeId]:
    """Return the sequence of `count` nodes that are dealt one vnode each."""
    sizes: defaultdict[str, float] = defaultdict(float)
    inside: defaultdict[str, list[_Turn]] = defaultdict(list)
    for node in places.values():
        sizes[node.failure_domain] += node.capacity
        inside[node.failure_domain].append(_turn(node, 0, held))
    for turns in inside.values():
        heapify(turns)
    domains = [_DomainTurn(turns[0].load, 0.0, turns[0], name) for name, turns in inside.items()]
    heapify(domains)
    has: Counter[NodeId] = Counter()
    taken: Counter[str] = Counter()
    dealt = []
    for _ in range(count):
        name, turns = domains[0].name, inside[domains[0].name]
        winner = turns[0].node
        dealt.append(winner)
        has[winner] += 1
        taken[name] += 1
        heapreplace(turns, _turn(places[winner], has[winner], held))
        heapreplace(domains, _DomainTurn(turns[0].load, taken[name] / sizes[name], turns[0], name))
    return dealt


class _Turn(NamedTuple):
    """A node's priority for the next vnode. The lowest value wins."""

    load: float
    moves: bool
    """Whether the next vnode would exceed what the node currently holds."""
    held: int
    node: NodeId


class _DomainTurn(NamedTuple):
    """A failure domain's priority for the next vnode. Ties go to the smallest share."""

    load: float
    share: float
    first: _Turn
    name: str


def _turn(place: NodeCapacity, has: int, held: Mapping[NodeId, int]) -> _Turn:
    had = held.get(place.node_id, 0)
    return _Turn((2 * has + 1) / place.capacity, has >= had, had, place.node_id)


def _weight(vnode: int, node: NodeId) -> bytes:
    return blake2b(b"%d %d" % (vnode, node), digest_size=8).digest()
