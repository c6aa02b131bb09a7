"""A simulated network with loss, delay, duplication, reordering and partitions.

A partition is a set of blocked (sender, receiver) pairs, so it can be one-way. It is checked when a
message is sent and when it arrives. A message that is delayed across a whole partition arrives as a
"ghost", which the core must tolerate.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from conveyor_raft.testing.swarm import Knobs

Pair = tuple[int, int]


def halves(nodes: Sequence[int], rng: random.Random) -> set[Pair]:
    """Split the nodes into two groups."""
    shuffled = rng.sample(nodes, len(nodes))
    cut = rng.randint(1, max(1, len(nodes) - 1))
    left, right = shuffled[:cut], shuffled[cut:]
    return {pair for a in left for b in right for pair in ((a, b), (b, a))}


def around(one: int, nodes: Sequence[int]) -> set[Pair]:
    """Isolate the given node."""
    return {pair for other in nodes if other != one for pair in ((one, other), (other, one))}


def isolated(nodes: Sequence[int], rng: random.Random) -> set[Pair]:
    """Isolate a random node."""
    return around(rng.choice(nodes), nodes)


def one_way(nodes: Sequence[int], rng: random.Random) -> set[Pair]:
    """Block either the incoming or the outgoing links of one node."""
    one = rng.choice(nodes)
    deaf = rng.random() < 0.5
    return {(other, one) if deaf else (one, other) for other in nodes if other != one}


def ring(nodes: Sequence[int], rng: random.Random) -> set[Pair]:
    """Connect each node to its two neighbors only, so each sees a different majority."""
    order = rng.sample(nodes, len(nodes))
    near = set()
    for position, node in enumerate(order):
        after = order[(position + 1) % len(order)]
        near |= {(node, after), (after, node)}
    return {(a, b) for a in nodes for b in nodes if a != b and (a, b) not in near}


def bridge(nodes: Sequence[int], rng: random.Random) -> set[Pair]:
    """Split the nodes into two groups with one node connected to both."""
    middle = rng.choice(nodes)
    return {pair for pair in halves(nodes, rng) if middle not in pair}


_RARELY_EARLY = 0.7
_LUCK = (0.3, 1.0, 3.0, 100.0)
"""The relative quality of an uneven link."""

SHAPES: tuple[Callable[[Sequence[int], random.Random], set[Pair]], ...] = (
    halves,
    isolated,
    one_way,
    ring,
    bridge,
)


class SimulatedNetwork:
    """Decides when the copies of each message arrive. `counts` records the faults."""

    def __init__(self, nodes: Sequence[int], knobs: Knobs, rng: random.Random) -> None:
        """Start without partitions."""
        self._nodes = nodes
        self._rng = rng
        self._cut: set[Pair] = set()
        self._last_arrival: dict[Pair, int] = {}
        self._luck = {(a, b): rng.choice(_LUCK) for a in nodes for b in nodes}
        self.counts = {"dropped": 0, "duplicated": 0, "ghosts": 0, "cut": 0, "partitions": 0}
        self.set_faults(knobs)

    def set_faults(self, knobs: Knobs) -> None:
        """Switch to other fault settings."""
        self._knobs = knobs
        self._drop = knobs.drop
        self._duplicate = knobs.drop + knobs.duplicate
        self._ghost = self._duplicate + knobs.ghost

    def partition(self, alone: int | None = None) -> None:
        """Partition the network around the given node or in a random shape."""
        if alone is None:
            self._cut = self._rng.choice(SHAPES)(self._nodes, self._rng)
        else:
            self._cut = around(alone, self._nodes)
        self.counts["partitions"] += 1

    def heal(self) -> None:
        """Remove the partition."""
        self._cut = set()

    def is_cut(self, sender: int, receiver: int) -> bool:
        """Return whether the link is blocked, and count the blocked message."""
        if self._cut and (sender, receiver) in self._cut:
            self.counts["cut"] += 1
            return True
        return False

    def arrivals(
        self, sender: int, receiver: int, now: int, *, rare: bool = False
    ) -> tuple[int, ...]:
        """Return the arrival times of a message's copies, or none if it is lost.

        `rare` messages are delayed more often, because otherwise they would almost never be late.
        """
        if self.is_cut(sender, receiver):
            return ()
        draw = self._rng.random
        luck = draw()
        arrival = now + 1 + int(draw() * self._knobs.delay_ms)
        if self._knobs.uneven:
            luck *= self._luck[sender, receiver]
        if luck >= self._ghost and not (rare and self._knobs.ghost and luck > _RARELY_EARLY):
            if not self._knobs.reorder:
                arrival = max(arrival, self._last_arrival.get((sender, receiver), 0))
                self._last_arrival[sender, receiver] = arrival
            return (arrival,)
        if luck < self._drop:
            self.counts["dropped"] += 1
            return ()
        if luck < self._duplicate:
            self.counts["duplicated"] += 1
            return arrival, arrival + int(draw() * 3 * self._knobs.delay_ms)
        self.counts["ghosts"] += 1
        return (arrival + 300 + int(draw() * 700),)
