"""Load balancing: choosing the lane that gets the next frame of an edge."""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_sidecar.core.lanes.lane import LaneProducer


def least_loaded(lanes: Iterable[LaneProducer]) -> LaneProducer | None:
    """Return the lane with the fewest outstanding bytes, or None if no lane may send.

    Ties go to a local lane, and then to the lane that has sent the fewest records.
    """
    best: LaneProducer | None = None
    for lane in lanes:
        if lane.may_send and (best is None or _load(lane) < _load(best)):
            best = lane
    return best


def _load(lane: LaneProducer) -> tuple[int, bool, int]:
    return lane.outstanding_bytes, not lane.local, lane.sent_records
