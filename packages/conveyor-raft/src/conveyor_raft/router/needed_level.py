"""Computes the feature level that a router needs to apply a command."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from conveyor_raft.router import commands as c
from conveyor_raft.router import levels
from conveyor_raft.router.commands import RouterCommand
from conveyor_raft.router.state import RouterState


def level_of(command: RouterCommand, state: RouterState) -> int:
    """Return the level that all members must support before `command` is proposed.

    For a `BatchPart`, this is only the level of parts in general, so check the whole batch too.

    Args:
        command: The command to propose.
        state: The state that the command is based on.
    """
    if isinstance(command, c.Batch):
        return max([levels.COMMANDS[command.kind], *(level_of(o, state) for o in command.commands)])
    later = levels.later_fields(levels.COMMAND_FIELDS, command.kind)
    level = max(levels.COMMANDS[command.kind], levels.level_of_fields(command, later))
    if isinstance(command, c.PutManifest):
        return max(level, _of_document(command.document))
    if isinstance(command, c.CreatePipeline | c.UpdatePipeline):
        # Every member has already read the stored manifest, so its keys need no check. That lets a
        # pause work while a router is down.
        needed, old = _of_pipeline(command.manifest), state.pipelines.get(command.pipeline_id)
        return level if old and _of_pipeline(old.manifest) >= needed else max(level, needed)
    count = _PARTITIONS.get(type(command))
    if count is not None and count(command, state) > levels.FIRST_PARTITIONS_MAX:
        return max(level, levels.MANY_PARTITIONS)
    return level


def level_in_use(state: RouterState) -> int:
    """Return a lower bound on the level that every member needed to reach this state."""
    if any(one.lease_ms for group in state.groups.values() for one in group.members):
        return levels.RECORD_FIELDS["groups.members.lease_ms"]
    if any(one.storage_ids or one.canaries for one in state.pipelines.values()):
        return levels.COMMANDS["set_stage_storage"]
    if any(one.hosts or one.origins for one in state.pipelines.values()) or any(
        one.host for one in state.sidecars.values()
    ):
        return levels.CONNECTORS
    if any(one.table_stages for one in state.pipelines.values()) or any(
        one.accepts_tables for one in state.services.values()
    ):
        return levels.RECORD_FIELDS["services.accepts_tables"]
    named = any(one.databases for one in state.pipelines.values()) or any(
        one.database for one in state.services.values()
    )
    return levels.COMMANDS["set_stage_databases"] if named else levels.FIRST


def _of_document(document: bytes) -> int:
    try:
        spec = json.loads(document)["spec"]
        keys = {*spec, *(f"declares.{key}" for key in spec.get("declares") or ())}
        return max(level for key, level in levels.SERVICE_KEYS.items() if key in keys)
    except (ValueError, LookupError, TypeError, AttributeError):  # It has none of these keys.
        return levels.FIRST


def _of_pipeline(manifest: bytes) -> int:
    # Skips parsing in most cases.
    keys = (*levels.PIPELINE_KEYS, *levels.STAGE_KEYS, "connector/", "config")
    if not any(key.encode() in manifest for key in keys):
        return levels.FIRST
    try:
        spec = json.loads(manifest)["spec"]
        stages = spec["stages"]
        found = [levels.STAGE_KEYS.get(key, levels.FIRST) for stage in stages for key in stage]
        found += [levels.PIPELINE_KEYS.get(key, levels.FIRST) for key in spec]
        return max(*found, levels.CONNECTORS if any(map(_is_connector, stages)) else levels.FIRST)
    except (ValueError, LookupError, TypeError, AttributeError):  # It has none of these keys.
        return levels.FIRST


def _is_connector(stage: Mapping[str, Any]) -> bool:
    """Return whether a stage names a connector or has a nested config."""
    return any(
        stage.get(key, "").startswith("connector/") for key in ("source", "transform", "sink")
    ) or any(isinstance(value, dict | list) for value in stage.get("config", {}).values())


def _of_stage(command: c.AssignSourcePartitions, state: RouterState) -> int:
    known = state.partitions_of(command.pipeline_id, command.stage)
    if len(known) + len(command.partitions) <= levels.FIRST_PARTITIONS_MAX:
        return 0
    return len({row.partition for row in known} | {slot.partition for slot in command.partitions})


def _of_group(command: c.JoinGroup, state: RouterState) -> int:
    group = state.groups.get(command.group_id)
    known = () if group is None else group.partition_names
    return len({*known, *command.partition_names})


_PARTITIONS: Mapping[type[RouterCommand], Callable[[Any, RouterState], int]] = {
    c.RegisterService: lambda command, _: len(command.partitions),
    c.RegisterSidecar: lambda command, _: max(
        (len(service.partitions) for service in command.services), default=0
    ),
    c.AssignSourcePartitions: _of_stage,
    c.RevokeSourcePartitions: lambda command, _: len(command.partitions),
    c.SeekPartitions: lambda command, _: len(command.partitions),
    c.JoinGroup: _of_group,
    c.AssignPartitions: lambda command, _: max(
        (len(one.partitions) for one in command.assignments), default=0
    ),
}
"""For each command that lists or adds partitions, a function that counts them."""
