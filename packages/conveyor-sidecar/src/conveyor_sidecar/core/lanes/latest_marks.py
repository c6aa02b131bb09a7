"""The latest commit mark of each source partition."""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark, MarkedCuts


class LatestMarks:
    """Keeps one mark per partition: the one with the newest term and highest offset.

    Cuts have their own order, because a new reader knows newer cuts before it commits a position.
    """

    def __init__(self) -> None:
        self._marks: dict[tuple[str, str], CommitMark] = {}

    def __iter__(self) -> Iterator[CommitMark]:
        return iter(self._marks.values())

    def update(self, mark: CommitMark) -> CommitMark | None:
        """Merge a mark into the known one. Return the result, or None if nothing is new."""
        partition = mark.origin.stage, mark.origin.partition
        known = self._marks.get(partition)
        if known is not None:
            newer = mark if _age(mark) > _age(known) else known
            if (mark.cuts or known.cuts) and mark.origin == known.origin:
                cuts = max(known.cuts, mark.cuts, key=_reach)
                newer = newer if cuts is newer.cuts else newer._replace(cuts=cuts)
            if newer is known:
                return None
            mark = newer
        self._marks[partition] = mark
        return mark

    def of(self, origin: Origin) -> CommitMark | None:
        """Return the mark of exactly this origin."""
        mark = self.of_partition(origin)
        return mark if mark is not None and mark.origin == origin else None

    def of_partition(self, origin: Origin) -> CommitMark | None:
        """Return the mark of an origin's partition, which may have another term."""
        return self._marks.get((origin.stage, origin.partition))


def _reach(cuts: MarkedCuts | None) -> tuple[int, int]:
    if cuts is None:
        return -1, -1
    return cuts.ranges[-1][1] if cuts.ranges else cuts.start, cuts.start


def _age(mark: CommitMark) -> tuple[int, int, int, bool]:
    return mark.origin.term, mark.first_offset, mark.committed, mark.is_last
