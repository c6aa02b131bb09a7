"""Selects the records of an edge that go to the consumer's canary instances.

On an unordered edge the canary gets whole frames, so that its calls are about as large as those of
the stable instances and their latencies can be compared. A canary without credit is passed over.

On an ordered edge it gets a share of the turns (`order`). All producers select the same turns, and
a larger share includes those of a smaller one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from conveyor_sidecar.core.edges.balancing import least_loaded
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.options import RandomSource
from conveyor_sidecar.core.table import Instance

OWED_MAX = 4_000
"""The most records that a canary catches up on after it had no credit."""
_GOLDEN = 0x9E3779B97F4A7C15
"""The multiplier of Fibonacci hashing, which also spreads the consecutive turns of partitions."""


@dataclass(slots=True)
class CanarySplit:
    """One producer's split between stable and canary instances.

    Attributes:
        instances: The canary instances.
        takers: Those that accept new records, in ascending order.
        share: Their share, from 0 to 1.
    """

    instances: frozenset[int]
    takers: tuple[int, ...]
    share: float
    _owed: float = field(default=0.0, compare=False)

    @classmethod
    def of(cls, consumers: Sequence[Instance], share: float) -> CanarySplit | None:
        """Return the split between these consumers, or None if none is a canary."""
        canaries = [one for one in consumers if one.canary]
        takers = tuple(sorted(one.index for one in canaries if share and not one.leaving))
        return cls(frozenset(one.index for one in canaries), takers, share) if canaries else None

    def owner(self, turn: int) -> int | None:
        """Return the canary instance of a turn, or None if the turn goes to a stable one."""
        point = (turn * _GOLDEN >> 32) % 2**32
        if not self.takers or point >= self.share * 2**32:
            return None
        return self.takers[point % len(self.takers)]

    def choose(self, lanes: Mapping[int, LaneProducer]) -> LaneProducer | None:
        """Return a canary's lane if the next frame is the canary's."""
        return least_loaded([lanes[one] for one in self.takers]) if self._owed >= 0 else None

    def sent(self, instance: int, records: int, chance: RandomSource) -> None:
        """Count a frame. Jitter keeps the split from following a pattern in the input."""
        owed = (self.share - (instance in self.instances)) * records * (0.5 + chance.random())
        self._owed = min(OWED_MAX, self._owed + owed)
