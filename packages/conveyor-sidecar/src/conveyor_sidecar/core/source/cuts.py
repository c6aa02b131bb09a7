"""Makes the boundaries of a partition's tables durable before the tables are sent.

A *cut* is one table of a source, or its key buckets. A replay must repeat every cut that may have
been sent, or deduplication would mistake one set of rows for another. A cut is therefore held until
the routers have committed a plan that covers it. See docs/internals/tables.md.

The plan that a reader inherits binds it, because an earlier reader may have sent what it covers.
Its own horizon does not: it knows which rows it has sent, and may still plan a larger table below
that horizon.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import NamedTuple

from conveyor_sdk.carrier.lineage import OFFSET_MAX
from conveyor_sdk.carrier.progress import MarkedCuts
from conveyor_sidecar.core.source.batches import BatchRejected, Cut
from conveyor_sidecar.core.table import CutPlan

RANGES_MAX = 1_024
"""The routers' limit on the ranges above a position. Further tables wait for it to advance."""
LEAD_ROWS = 64
"""How far the horizon stays ahead of a source that sends single rows."""
_STEPS = 3
"""The distance between rows is estimated from this many cuts, so that one gap does not count."""

_FIRST, _END = itemgetter(0), itemgetter(1)


class Held(NamedTuple):
    """A batch that waits for the plan.

    Attributes:
        cut: Its cut, or None if it only waits for earlier batches.
        size: The size of its body.
        since_ms: When it was read.
        send: Sends it.
    """

    cut: Cut | None
    size: int
    since_ms: int
    send: Callable[[], None]


class Cuts:
    """The cut plan of one partition, and the batches that wait for it.

    Args:
        inherited: The plan of earlier readers.
        committed: Whether the routers are known to have that plan.

    Attributes:
        held: The waiting batches, in source order.
    """

    def __init__(self, inherited: CutPlan, *, committed: bool = True) -> None:
        self.held: deque[Held] = deque()
        self._binding = inherited.horizon
        self._ranges = list(inherited.ranges)
        self._horizon = inherited.horizon
        self._lead = 0
        self._steps: deque[int] = deque(maxlen=_STEPS)
        self._last_end: int | None = None
        # Ranges are committed in order, so the end of the last one tells which are.
        self._committed_end = inherited.ranges[-1][1] if committed and inherited.ranges else 0
        self._committed_horizon = inherited.horizon if committed else 0

    def binding(self, next_offset: int) -> CutPlan:
        """Return the plan that the source must follow from an offset on."""
        if self._binding <= next_offset:
            return CutPlan()
        return CutPlan(tuple(self._ranges[self._index(next_offset) :]), self._binding)

    def inheritance(self, low_offset: int, next_offset: int) -> CutPlan:
        """Return the plan for a reader that replays from `low_offset` under the same term."""
        horizon = max(self._binding, min(self._horizon, next_offset))
        return CutPlan(tuple(self._ranges[self._index(low_offset) :]), horizon)

    def marked(self, position: int) -> MarkedCuts:
        """Return the committed tables from a committed position on, for a commit mark."""
        committed = self._ranges[self._index(position) : self._index(self._committed_end)]
        return MarkedCuts(position, tuple(committed))

    def check(self, first: int, end: int, rows: int, next_offset: int) -> None:
        """Raise `BatchRejected` unless the plan allows a batch with these offsets.

        Args:
            first: The offset of its first row.
            end: The offset after its last row.
            rows: The number of rows in its cut, or 0 if it has records instead of tables.
            next_offset: The offset after the previous batch. A range that began before it was
                partly read as rows, and no longer binds.
        """
        if first >= self._binding:
            return
        index = max(self._index(next_offset), bisect_right(self._ranges, first, key=_END))
        planned = self._ranges[index] if index < len(self._ranges) else None
        if planned is not None and planned[0] < end:
            if rows > 1 and planned == (first, end):
                return
            earlier = f"offsets {planned[0]} to {planned[1] - 1} as one table"
        elif rows > 1:
            earlier = f"each row below offset {self._binding} alone"
        else:
            return
        what = "a table" if rows else "records"
        raise BatchRejected(
            f"the source sent {what} with offsets {first} to {end - 1}, but the cut plan requires "
            f"{earlier}. If the source's data has changed, use `conveyor seek` to discard the plan"
        )

    def add(self, cut: Cut) -> None:
        """Extend the plan to cover a cut that `check` has allowed."""
        if cut.rows > 1:
            self._steps.append((cut.end - cut.first) // cut.rows)
            if cut.first >= self._binding:
                self._ranges.append((cut.first, cut.end))
        elif self._last_end is not None:
            self._steps.append(cut.end - self._last_end)
        self._last_end = cut.end
        # Rows below the horizon are replayed one by one, so a bulk source gets no lead.
        step = min(self._steps) if len(self._steps) > 1 else 1
        self._lead = 0 if cut.rows > 1 else LEAD_ROWS * step
        ahead = cut.end + self._lead if cut.end > self._binding else cut.end
        self._horizon = max(self._horizon, min(ahead, OFFSET_MAX + 1))

    def covers(self, cut: Cut | None) -> bool:
        """Return whether the committed plan covers a cut, provided that it covers earlier ones."""
        if cut is None:
            return True
        return cut.end <= (self._committed_end if cut.rows > 1 else self._committed_horizon)

    def due(self, low_offset: int) -> bool:
        """Return whether the plan must be committed now, with a position of `low_offset`."""
        if not self.held:
            return self._horizon - self._committed_horizon > self._lead // 2 > 0 and (
                self._committed_end >= (self._ranges[-1][1] if self._ranges else 0)
            )
        plan = self.to_commit(low_offset)
        return bool(plan.ranges) or plan.horizon > self._committed_horizon

    def to_commit(self, low_offset: int) -> CutPlan:
        """Return what the routers must add to their plan, with a position of `low_offset`."""
        start = self._index(low_offset)
        limit = start + RANGES_MAX
        horizon = self._ranges[limit][0] if limit < len(self._ranges) else self._horizon
        new = max(start, self._index(self._committed_end))
        return CutPlan(tuple(self._ranges[new:limit]), horizon if horizon > low_offset else 0)

    def committed(self, plan: CutPlan, offset: int) -> None:
        """Note that the routers have committed a plan, with the position `offset`."""
        if plan.ranges:
            self._committed_end = max(self._committed_end, plan.ranges[-1][1])
        self._committed_horizon = max(self._committed_horizon, plan.horizon, offset)
        del self._ranges[: self._index(offset)]

    def _index(self, offset: int) -> int:
        """Return the index of the first range that begins at or after an offset."""
        return bisect_left(self._ranges, offset, key=_FIRST)
