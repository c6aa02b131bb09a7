"""The latest commit mark of each source partition."""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark


class LatestMarks:
    """Keeps one mark per partition: the one with the newest term and highest offset."""

    def __init__(self) -> None:
        self._marks: dict[tuple[str, str], CommitMark] = {}

    def __iter__(self) -> Iterator[CommitMark]:
        return iter(self._marks.values())

    def update(self, mark: CommitMark) -> bool:
        """Keep a mark if it is newer than the known one; return whether it is."""
        partition = mark.origin.stage, mark.origin.partition
        known = self._marks.get(partition)
        if known is not None and _age(mark) <= _age(known):
            return False
        self._marks[partition] = mark
        return True

    def of(self, origin: Origin) -> CommitMark | None:
        """Return the mark of exactly this origin."""
        mark = self.of_partition(origin)
        return mark if mark is not None and mark.origin == origin else None

    def of_partition(self, origin: Origin) -> CommitMark | None:
        """Return the mark of an origin's partition, which may have another term."""
        return self._marks.get((origin.stage, origin.partition))


def _age(mark: CommitMark) -> tuple[int, int, int, bool]:
    return mark.origin.term, mark.first_offset, mark.committed, mark.is_last
