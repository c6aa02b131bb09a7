"""An index of each stage's source partitions, ordered by number.

A stage can have ten thousand partitions, and every plan and table reads all of them. They are
numbered in creation order and replaced in place, so they stay ordered without sorting. Only loading
a snapshot inserts them in another order.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import attrgetter

from conveyor_raft.router.records import PartitionOwner


@dataclass(slots=True)
class StagePartitions:
    """An index of source partitions by pipeline and stage."""

    _pipelines: dict[str, dict[str, dict[str, PartitionOwner]]] = field(default_factory=dict)
    _unsorted: set[tuple[str, str]] = field(default_factory=set)

    def put(self, row: PartitionOwner) -> None:
        """Add or replace a partition."""
        rows = self._pipelines.setdefault(row.pipeline_id, {}).setdefault(row.stage, {})
        if rows and row.partition not in rows and next(reversed(rows.values())).number > row.number:
            self._unsorted.add((row.pipeline_id, row.stage))
        rows[row.partition] = row

    def drop(self, row: PartitionOwner) -> None:
        """Remove an existing partition."""
        stages = self._pipelines[row.pipeline_id]
        rows = stages[row.stage]
        del rows[row.partition]
        if not rows:
            del stages[row.stage]
            self._unsorted.discard((row.pipeline_id, row.stage))
        if not stages:
            del self._pipelines[row.pipeline_id]

    def of(self, pipeline_id: str, stage: str | None = None) -> list[PartitionOwner]:
        """Return the partitions of a pipeline (or of one stage), by stage and number."""
        stages = self._pipelines.get(pipeline_id, {})
        found: list[PartitionOwner] = []
        for one in sorted(stages) if stage is None else (stage,):
            if (pipeline_id, one) in self._unsorted:
                rows = sorted(stages[one].values(), key=attrgetter("number"))
                stages[one] = {row.partition: row for row in rows}
                self._unsorted.discard((pipeline_id, one))
            found += stages.get(one, {}).values()
        return found
