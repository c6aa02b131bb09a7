"""Preserves order when keys move away from a consumer that is still alive.

When the number of consumers changes, or one is ejected or recovers (`key_routing`), some turns move
to another instance. Their earlier records may still be in flight at the old instance, so the new
one gets nothing until those are acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from conveyor_sidecar.core.edges.key_routing import PARKED, KeyRouting
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame


class RebalanceGate:
    """Tracks which consumers must wait for frames that were sent to others."""

    def __init__(self) -> None:
        self._awaited: dict[int, set[TrackedFrame]] = {}

    @property
    def closed(self) -> bool:
        """Whether any consumer is waiting."""
        return bool(self._awaited)

    def begin(self, in_flight: Mapping[int, Iterable[TrackedFrame]], routing: KeyRouting) -> None:
        """After a route change, find the frames in flight that each consumer must await."""
        self._awaited = {}
        for index, tracked_frames in in_flight.items():
            for tracked in tracked_frames:
                for other in routing.places(tracked.frame):
                    if other not in (index, PARKED):
                        self._awaited.setdefault(other, set()).add(tracked)

    def waits(self, index: int) -> bool:
        """Return whether a consumer must not be sent records yet."""
        return index in self._awaited

    def over(self, tracked_frames: Iterable[TrackedFrame]) -> None:
        """Stop waiting for frames that were acknowledged or withdrawn."""
        for index, awaited in list(self._awaited.items()):
            awaited.difference_update(tracked_frames)
            if not awaited:
                del self._awaited[index]
