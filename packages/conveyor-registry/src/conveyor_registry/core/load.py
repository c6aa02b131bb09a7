"""Track the number of stage instances per sidecar during a planning round.

The count is the replicated number plus the changes planned so far. Pipelines are planned in ID
order, and each sees the effect of the earlier ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Protocol


class Recorded(Protocol):
    """The replicated assignments of sidecars."""

    def count_on(self, sidecar_id: str) -> int:
        """Return the number of stage instances that a sidecar runs."""
        ...


class Load:
    """The number of instances per sidecar during one planning round."""

    def __init__(self, recorded: Recorded) -> None:
        self._recorded = recorded
        self._earlier: Counter[str] = Counter()
        self._present: Counter[str] = Counter()

    def get(self, sidecar_id: str, default: int = 0, /) -> int:
        """Return a sidecar's instance count, including the changes planned so far."""
        planned = self._earlier[sidecar_id] + self._present[sidecar_id]
        return self._recorded.count_on(sidecar_id) + planned

    def leave(self, sidecar_ids: Iterable[str]) -> None:
        """Subtract instances that the current pipeline removes."""
        for sidecar_id in sidecar_ids:
            self._present[sidecar_id] -= 1

    def come(self, sidecar_ids: Iterable[str]) -> None:
        """Add instances that the current pipeline gains."""
        for sidecar_id in sidecar_ids:
            self._present[sidecar_id] += 1

    def end(self) -> Mapping[str, int]:
        """Finish the current pipeline, and return its net change per sidecar."""
        shift = {sidecar_id: count for sidecar_id, count in self._present.items() if count}
        self._present.clear()
        self.add(shift)
        return shift

    def add(self, shift: Mapping[str, int]) -> None:
        """Add the net change of a pipeline that was planned in an earlier round."""
        for sidecar_id, count in shift.items():
            self._earlier[sidecar_id] += count
