"""How renaming a stage, or resetting its state, changes the routers' state.

The leader decides the storage IDs. Positions are moved here, as they are when the command is
applied, so a commit that enters the log just before it is not lost. Moved partitions get a term
above every earlier one of the pipeline: after a swap of two IDs, a late commit for one stage must
not count for the other.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TypeVar

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import SetStageStorage
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.ownership import move_partition, remove_instance
from conveyor_raft.router.records import PartitionOwner, PositionRecord, QuarantinedRecord
from conveyor_raft.router.state import RouterState

V = TypeVar("V")


def set_stage_storage(state: RouterState, command: SetStageStorage, moment: Moment) -> Outcome:
    """Record storage IDs, and move partitions, positions and quarantined records to new IDs."""
    pipeline = state.pipelines.get(command.pipeline_id)
    if pipeline is None:
        raise CommandRejected("unknown", f"there is no pipeline {command.pipeline_id!r}")
    if pipeline.deleting or pipeline.version != command.expected_version:
        raise CommandRejected(
            "conflict", f"pipeline {command.pipeline_id!r} was changed meanwhile; retry"
        )
    if len(set(command.renames.values())) < len(command.renames):
        raise CommandRejected("invalid", "two stages are renamed to the same ID")
    for instance in state.instances_of(command.pipeline_id):
        remove_instance(state, instance, moment)
    if command.renames:
        _move(state, command.pipeline_id, command.renames, moment)
    merged = sorted({**pipeline.storage_ids, **command.storage_ids}.items())
    state.put(
        replace(
            pipeline,
            storage_ids={key: one for key, one in merged if key != one},
            hosts=_renamed(pipeline.hosts, command.renames),
            canaries=_renamed(pipeline.canaries, command.renames),
            origins=_renamed(pipeline.origins, command.renames),
        )
    )
    return Outcome()


def _renamed(values: Mapping[str, V], renames: Mapping[str, str]) -> dict[str, V]:
    """Move values to the new stage IDs, replacing what a removed stage has left there."""
    return {
        renames.get(stage, stage): value
        for stage, value in values.items()
        if stage in renames or stage not in renames.values()
    }


def _move(state: RouterState, pipeline_id: str, renames: Mapping[str, str], moment: Moment) -> None:
    """Move rows to the new IDs. Rows that a removed stage has left under a new ID are dropped."""
    affected = {*renames, *renames.values()}
    rows: list[PartitionOwner | PositionRecord | QuarantinedRecord] = [
        *state.partitions_of(pipeline_id),
        *state.positions_of(pipeline_id),
        *state.quarantine_of(pipeline_id),
    ]
    rows = [row for row in rows if row.stage in affected]
    for row in rows:
        if isinstance(row, PartitionOwner):
            state.raise_floor(row.term)
        state.drop(row)
    for row in rows:
        if row.stage not in renames:
            continue
        if isinstance(row, PartitionOwner):
            move_partition(state, row, renames[row.stage], moment)
        else:
            state.put(replace(row, stage=renames[row.stage]))
