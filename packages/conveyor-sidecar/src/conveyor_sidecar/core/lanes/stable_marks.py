"""How far everything has ended, for a service that remembers what it has done."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.lanes.deduplication import REPLAYS_MAX

_LaneSlot = tuple[str, str, int]


class StableMarks:
    """For the newest owner of each partition, the offset below which everything has ended."""

    def __init__(self) -> None:
        self._marks: dict[_LaneSlot, tuple[Origin, int]] = {}
        self._replays: list[_LaneSlot] = []

    def rise(self, origin: Origin, below: int) -> None:
        """Everything of `origin` below `below` has ended."""
        place = (origin.stage, origin.partition, origin.replay_id)
        known, mark = self._marks.get(place, (origin, 0))
        if origin.term < known.term or (origin == known and below <= mark):
            return
        if origin.replay_id and place not in self._marks:
            self._replays.append(place)
            if len(self._replays) > REPLAYS_MAX:
                del self._marks[self._replays.pop(0)]
        self._marks[place] = origin, below

    def below(self, origins: Sequence[Origin]) -> list[int]:
        """Return the mark of each origin; 0: nothing is known."""
        return [self._below(origin) for origin in origins]

    def _below(self, origin: Origin) -> int:
        known = self._marks.get((origin.stage, origin.partition, origin.replay_id))
        return known[1] if known is not None and known[0] == origin else 0
