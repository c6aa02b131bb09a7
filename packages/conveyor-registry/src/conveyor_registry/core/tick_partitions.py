"""Tick partitions, with which a windowed stage emits results while no records arrive.

A tick partition has an owner, a term and a position like a source partition, but never finishes.
Each instance of a transform that takes ticks and handles the end of input gets one if an upstream
source is unbounded. Sidecars that predate ticks register no service that takes them.
The partition of an instance that disappears moves to another one, which repeats its last tick.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from conveyor_raft.router import PartitionSlot, RouterCommand, RouterState
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.entries import lists
from conveyor_registry.core.sources import Chosen
from conveyor_registry.model import Graph, Pipeline
from conveyor_registry.model.service_kind import ServiceKind

_PREFIX = "conveyor.ticks-"
"""The start of the partitions' names, by which sidecars recognize them."""


def is_tick_partition(name: str) -> bool:
    """Return whether a partition is a tick partition, whose position is of no use to a user."""
    return name.startswith(_PREFIX)


def tick_commands(
    state: RouterState,
    pipeline_id: str,
    pipeline: Pipeline,
    placement: Mapping[str, Chosen],
    leaving: Mapping[str, Collection[int]],
) -> Iterator[SingleCommand]:
    """Yield the commands that assign a pipeline's tick partitions."""
    for stage in pipeline.stages:
        if stage.kind is not ServiceKind.TRANSFORM:
            continue
        able = {
            index: one
            for index, one in placement[stage.id].items()
            if one.service.bounded
            and (record := state.services.get(one.service_id)) is not None
            and record.takes_ticks
        }
        if not able:
            continue
        recorded = state.partitions_of(pipeline_id, stage.id)
        rows = {row.partition: row for row in recorded if is_tick_partition(row.partition)}
        if not (rows or _may_be_idle(pipeline, stage.id, placement)):
            continue
        slots = []
        for name in sorted(rows.keys() | {f"{_PREFIX}{index}" for index in able}):
            own, row = int(name.removeprefix(_PREFIX)), rows.get(name)
            index = own if own in able else min(able)
            one = able[index]
            wanted = (index, one.sidecar_id, state.sidecars[one.sidecar_id].boot_id, one.service_id)
            if row is None or not (
                (row.index, row.sidecar_id, row.boot_id, row.service_id) == wanted
                or (row.owned and row.index in leaving.get(stage.id, ()))
            ):
                slots.append(PartitionSlot(partition=name, index=index, bounded=False))
        for given in lists(slots):
            yield RouterCommand.AssignSourcePartitions(
                pipeline_id=pipeline_id, stage=stage.id, partitions=given
            )


def _may_be_idle(pipeline: Pipeline, stage: str, placement: Mapping[str, Chosen]) -> bool:
    """Return whether a source upstream of a stage is unbounded."""
    return any(
        not one.service.bounded
        for other in Graph.of(pipeline).ancestors([stage])
        if pipeline.stage(other).kind is ServiceKind.SOURCE
        for one in placement[other].values()
    )
