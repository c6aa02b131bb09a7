"""The end of input: flush stateful stages after all their sources have finished.

A windowed transform learns the watermark from incoming records, so nothing would close its last
windows. Such a service declares `bounded` to be notified of the end of input, and a sink that must
close its last file declares `hears_of_end`. Each instance of these services gets an *end
partition*, which has an owner, a term and a position like a source partition. It is recorded as
soon as the instance is assigned, so the pipeline knows that output is pending even if all its
services crash. It is granted to the instance once all upstream sources and end partitions have
finished. The sidecar then calls the service, and commits the end when all resulting records are
acknowledged.

If an instance disappears, its end partition moves to another one, because responses in flight are
identified by the partition's name. A departing instance first completes what it has started. If a
source turns out to have more input, the end is pending again: a finished end partition is reset,
and a started one resumes where it was, or the service's responses would be lost. If records are
reread after a seek, their output is produced again, and every end partition is reset.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from operator import attrgetter

from conveyor_raft.router import (
    PartitionOwner,
    PartitionSeek,
    PartitionSlot,
    RouterCommand,
    RouterState,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.entries import lists
from conveyor_registry.core.matching import Candidate
from conveyor_registry.core.sources import Chosen
from conveyor_registry.core.tick_partitions import is_tick_partition
from conveyor_registry.model import Graph, Pipeline
from conveyor_registry.model.service_kind import ServiceKind

_HEARS: Mapping[ServiceKind, Callable[[Candidate], bool]] = {
    ServiceKind.TRANSFORM: attrgetter("service.bounded"),
    ServiceKind.SINK: attrgetter("service.hears_of_end"),
}


class EndsOfInput:
    """The end partitions of one pipeline, read once per plan.

    Args:
        state: The replicated state.
        pipeline_id: The pipeline's ID.
        pipeline: The pipeline's document.
        placement: The instances of each stage.
        completed: The source stages that have finished.
        leaving: The instances that are still draining, by stage.
    """

    def __init__(
        self,
        state: RouterState,
        pipeline_id: str,
        pipeline: Pipeline,
        placement: Mapping[str, Chosen],
        *,
        completed: Collection[str],
        leaving: Mapping[str, Collection[int]],
    ) -> None:
        self._state = state
        self._pipeline_id = pipeline_id
        self._graph = Graph.of(pipeline)
        self._completed = completed
        self._leaving = leaving
        self._sources = {one.id for one in pipeline.stages if one.kind is ServiceKind.SOURCE}
        self._askable: dict[str, Chosen] = {}
        self._rows: dict[str, dict[str, PartitionOwner]] = {}
        """The end partitions, by stage and name."""
        self._finished: set[tuple[str, str]] = set()
        for stage in pipeline.stages:
            if stage.kind in _HEARS:
                self._look_at(stage.id, placement[stage.id], _HEARS[stage.kind])

    def _look_at(self, stage: str, chosen: Chosen, hears: Callable[[Candidate], bool]) -> None:
        askable = {index: one for index, one in chosen.items() if hears(one)}
        recorded = self._state.partitions_of(self._pipeline_id, stage)
        rows = {row.partition: row for row in recorded if row.partition.isdecimal()}
        if not askable and (chosen or not rows):
            return  # The service does not need the end of input, or no longer does.
        self._askable[stage], self._rows[stage] = askable, rows
        for name in rows:
            position = self._state.positions.get((self._pipeline_id, stage, name))
            if position is not None and position.finished:
                self._finished.add((stage, name))

    @property
    def are_over(self) -> bool:
        """Whether every stage has finished emitting its final output."""
        return all(map(self._is_over, self._rows))

    def commands(self) -> Iterator[SingleCommand]:
        """Yield the commands that record pending ends and grant those that are due."""
        for stage, rows in self._rows.items():
            names = sorted(self._names(stage))
            if self._is_due(stage):
                slots = [slot for name in names if (slot := self._given(stage, name)) is not None]
            else:
                again = [PartitionSeek(partition=n) for n in names if (stage, n) in self._finished]
                if again:
                    yield RouterCommand.SeekPartitions(
                        pipeline_id=self._pipeline_id, stage=stage, partitions=tuple(again)
                    )
                slots = [_nobodys(name) for name in names if name not in rows or rows[name].owned]
            for given in lists(slots):
                yield RouterCommand.AssignSourcePartitions(
                    pipeline_id=self._pipeline_id, stage=stage, partitions=given
                )

    def _names(self, stage: str) -> set[str]:
        return self._rows[stage].keys() | set(map(str, self._askable[stage]))

    def _is_over(self, stage: str) -> bool:
        return all((stage, name) in self._finished for name in self._names(stage))

    def _is_due(self, stage: str) -> bool:
        """Return whether everything upstream of a stage has finished."""
        return all(
            one in self._completed if one in self._sources else self._is_over(one)
            for one in self._graph.ancestors([stage]) - {stage}
            if one in self._sources or one in self._rows
        )

    def _given(self, stage: str, name: str) -> PartitionSlot | None:
        """Return an end partition's new owner, or None if it is unchanged or there is none."""
        askable, row = self._askable[stage], self._rows[stage].get(name)
        if not askable:
            return None
        index = int(name) if int(name) in askable else min(askable)
        if row is not None and row.owned:
            if row.index in self._leaving.get(stage, ()):
                return None
            index = row.index if row.index in askable else index
        if row is not None:
            one = askable[index]
            boot_id = self._state.sidecars[one.sidecar_id].boot_id
            wanted = (index, one.sidecar_id, boot_id, one.service_id)
            if (row.index, row.sidecar_id, row.boot_id, row.service_id) == wanted:
                return None
        return PartitionSlot(partition=name, index=index, bounded=True)


def ends_taken_back(
    state: RouterState, pipeline_id: str, pipeline: Pipeline, source: str
) -> Iterator[SingleCommand]:
    """Yield the commands that must be committed together with a source's seek.

    The downstream end partitions that were granted become unowned and are reset. Otherwise those
    stages would believe that their input has ended, and treat the reread records as late.
    """
    for stage in sorted(Graph.of(pipeline).descendants([source]) - {source}):
        begun = [
            row
            for row in state.partitions_of(pipeline_id, stage)
            if row.owned or (pipeline_id, stage, row.partition) in state.positions
            if not is_tick_partition(row.partition)
        ]
        if owned := tuple(_nobodys(row.partition) for row in begun if row.owned):
            yield RouterCommand.AssignSourcePartitions(
                pipeline_id=pipeline_id, stage=stage, partitions=owned
            )
        if begun:
            again = tuple(PartitionSeek(partition=row.partition) for row in begun)
            yield RouterCommand.SeekPartitions(
                pipeline_id=pipeline_id, stage=stage, partitions=again
            )


def _nobodys(name: str) -> PartitionSlot:
    return PartitionSlot(partition=name, index=None, bounded=True)
