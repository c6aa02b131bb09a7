"""Records of an ordered edge whose consumer changes although the old one lives on.

When the number of consumers changes, or one is ejected or recovers (`key_routing`), some turns
belong to another instance from then on. What was sent of them may still be in flight at the old
one, so the new one gets nothing until that is acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from conveyor_sidecar.core.edges.key_routing import PARKED, KeyRouting
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame


class RebalanceGate:
    """Who waits for what was sent to others."""

    def __init__(self) -> None:
        self._awaited: dict[int, set[TrackedFrame]] = {}

    @property
    def closed(self) -> bool:
        """Whether any consumer waits."""
        return bool(self._awaited)

    def begin(self, in_flight: Mapping[int, Iterable[TrackedFrame]], routing: KeyRouting) -> None:
        """Routes have changed: find what each consumer has to wait for, of what the others have."""
        self._awaited = {}
        for index, tracked_frames in in_flight.items():
            for tracked in tracked_frames:
                for other in routing.places(tracked.frame):
                    if other not in (index, PARKED):
                        self._awaited.setdefault(other, set()).add(tracked)

    def waits(self, index: int) -> bool:
        """Whether the consumer may get nothing yet."""
        return index in self._awaited

    def over(self, tracked_frames: Iterable[TrackedFrame]) -> None:
        """These have ended, or were taken back."""
        for index, awaited in list(self._awaited.items()):
            awaited.difference_update(tracked_frames)
            if not awaited:
                del self._awaited[index]
