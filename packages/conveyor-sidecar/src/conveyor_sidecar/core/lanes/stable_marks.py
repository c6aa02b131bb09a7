"""The stable marks that tell a transactional service what is fully acknowledged."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.lanes.deduplication import REPLAYS_MAX

_LaneSlot = tuple[str, str, int]


class StableMarks:
    """For each partition's newest owner, the offset below which all is acknowledged."""

    def __init__(self) -> None:
        self._marks: dict[_LaneSlot, tuple[Origin, int]] = {}
        self._replays: list[_LaneSlot] = []

    def rise(self, origin: Origin, below: int) -> None:
        """Note that all records of `origin` below `below` are acknowledged."""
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
        """Return each origin's mark, or 0 if it has none."""
        return [self._below(origin) for origin in origins]

    def _below(self, origin: Origin) -> int:
        known = self._marks.get((origin.stage, origin.partition, origin.replay_id))
        return known[1] if known is not None and known[0] == origin else 0
