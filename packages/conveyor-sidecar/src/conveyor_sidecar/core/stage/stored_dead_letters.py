"""Tracks records that have a stored dead letter but whose frame is not acknowledged.

A frame is acknowledged when all its records have ended. If its stage restarts before that, for
example after a service crash, the whole frame is redelivered, and a dead-lettered record would get
a second dead letter. Its record ID is therefore kept for as long as the frame may be redelivered.
The same goes for the dead-lettered rows of a table, which its redelivery must skip again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import LINEAGE_BYTES
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.table import InstanceKey

STORED_MAX = 10_000
"""The maximum number of tracked records per stage; the oldest are dropped first."""
AGAIN_MS = 600_000
"""A record that arrives after this time is treated as a deliberate replay."""


@dataclass(frozen=True, slots=True)
class _Stored:
    at_ms: int
    acks: Sequence[PendingAck]
    rows: Set[int] | None = None
    """The dead-lettered rows of a table, or None if the whole record is a dead letter."""


class StoredDeadLetters:
    """The records of all stages that have a dead letter and whose frames are still open."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], dict[bytes, _Stored]] = {}

    def remember(self, instance: InstanceKey, tracked: TrackedFrame, now_ms: int) -> None:
        """Note that the dead letters of these records are on disk."""
        open_ones = [ack for ack in tracked.acks if not ack.over]
        if not open_ones:
            return
        known = self._known.setdefault((instance.pipeline, instance.stage), {})
        for lineage in _lineages(tracked.frame):
            known[lineage] = _Stored(now_ms, open_ones)
        while len(known) > STORED_MAX:
            del known[next(iter(known))]

    def remember_rows(
        self, instance: InstanceKey, table: TrackedFrame, rows: Set[int], now_ms: int
    ) -> None:
        """Note that the dead letters of these rows of one table are on disk."""
        known = self._known.setdefault((instance.pipeline, instance.stage), {})
        before = known.get(lineage := table.frame.lineage())
        if before is None or before.rows is not None:
            known[lineage] = _Stored(now_ms, table.acks, {*rows, *((before and before.rows) or ())})
        while len(known) > STORED_MAX:
            del known[next(iter(known))]

    def skipped_rows(self, instance: InstanceKey, frame: Frame) -> Mapping[int, Set[int]]:
        """Return the tracked rows of a frame's tables, by index. Call `places` first."""
        known = self._known.get((instance.pipeline, instance.stage))
        found = map(known.get, _lineages(frame)) if known else ()
        return {place: one.rows for place, one in enumerate(found) if one and one.rows}

    def has_some(self, instance: InstanceKey) -> bool:
        """Return whether any record of this stage may be tracked."""
        return bool(self._known.get((instance.pipeline, instance.stage)))

    def places(self, instance: InstanceKey, frame: Frame, now_ms: int) -> list[int]:
        """Return the indexes of the tracked records in a frame."""
        known = self._known.get((instance.pipeline, instance.stage))
        if not known:
            return []
        self._forget(known, now_ms)
        found = map(known.get, _lineages(frame))
        return [place for place, one in enumerate(found) if one and one.rows is None]

    @staticmethod
    def _forget(known: dict[bytes, _Stored], now_ms: int) -> None:
        """Drop the records whose frames have ended, or that are too old."""
        for lineage, stored in list(known.items()):
            if now_ms - stored.at_ms > AGAIN_MS or all(one.over for one in stored.acks):
                del known[lineage]


def _lineages(frame: Frame) -> list[bytes]:
    column = frame.lineage()
    return [column[at : at + LINEAGE_BYTES] for at in range(0, len(column), LINEAGE_BYTES)]
