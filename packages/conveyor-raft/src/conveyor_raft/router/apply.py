"""Dispatches each command to its rule and applies it atomically.

A test checks that `RULES` matches the union of commands, and a command without a rule stops the
node. A rejected command (`CommandRejected`) changes nothing, and neither does a batch that contains
one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    admission,
    groups,
    pipelines,
    positions,
    progress,
    quarantine,
    services,
    sidecars,
    stage_storage,
)
from conveyor_raft.router import commands as c
from conveyor_raft.router.batch_parts import take_part
from conveyor_raft.router.commands import RouterCommand
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.state import RouterState
from conveyor_raft.router.unreadable import UnknownCommand

Rule = Callable[[RouterState, Any, Moment], Outcome]


def apply_command(state: RouterState, command: RouterCommand, moment: Moment) -> Outcome:
    """Apply one command. On `CommandRejected`, the state is rolled back."""
    mark = state.begin()
    try:
        outcome = _run(state, command, moment)
    except CommandRejected:
        state.roll_back(mark)
        raise
    changed = state.commit(moment.index, moment.timestamp_ms)
    return replace(outcome, changed=changed, revision=state.revision)


def _run(state: RouterState, command: RouterCommand, moment: Moment) -> Outcome:
    rule = RULES.get(type(command))
    if rule is None:
        raise UnknownCommand(
            f"this release cannot apply {type(command).__name__}; upgrade this node"
        )
    return rule(state, command, moment)


def _noop(state: RouterState, command: c.Noop, moment: Moment) -> Outcome:
    return Outcome()


def _batch(state: RouterState, command: c.Batch, moment: Moment) -> Outcome:
    parts = []
    for place, one in enumerate(command.commands):
        mark = state.begin()
        try:
            part = _run(state, one, moment)
        except CommandRejected as refusal:
            raise CommandRejected(
                refusal.code, f"command {place + 1} of {len(command.commands)}: {refusal.message}"
            ) from refusal
        parts.append(replace(part, changed=state.begin() > mark))
    return Outcome(parts=tuple(parts))


def _batch_part(state: RouterState, command: c.BatchPart, moment: Moment) -> Outcome:
    whole = take_part(state, command)
    return Outcome() if whole is None else _batch(state, whole, moment)


RULES: Mapping[type[RouterCommand], Rule] = {
    c.Noop: _noop,
    c.Batch: _batch,
    c.BatchPart: _batch_part,
    c.RegisterService: services.register_service,
    c.DeregisterService: services.deregister_service,
    c.UpdateServiceHealth: services.update_service_health,
    c.RenewLease: services.renew_lease,
    c.UpdateSidecarHeartbeat: services.update_sidecar_heartbeat,
    c.RenewLeases: services.renew_leases,
    c.ExpireServices: services.expire_services,
    c.RegisterSidecar: sidecars.register_sidecar,
    c.DeregisterSidecar: sidecars.deregister_sidecar,
    c.DrainSidecar: sidecars.drain_sidecar,
    c.UpdateSidecarHealth: sidecars.update_sidecar_health,
    c.ExpireSidecars: sidecars.expire_sidecars,
    c.PutManifest: pipelines.put_manifest,
    c.DeleteManifest: pipelines.delete_manifest,
    c.CreatePipeline: pipelines.create_pipeline,
    c.UpdatePipeline: pipelines.update_pipeline,
    c.DeletePipeline: pipelines.delete_pipeline,
    c.PurgePipeline: pipelines.purge_pipeline,
    c.EnablePipeline: pipelines.enable_pipeline,
    c.DisablePipeline: pipelines.disable_pipeline,
    c.SetPipelinePhase: pipelines.set_pipeline_phase,
    c.SetStageDatabases: pipelines.set_stage_databases,
    c.SetStageHosts: pipelines.set_stage_hosts,
    c.SetStageCanaries: pipelines.set_stage_canaries,
    c.SetStageOrigins: pipelines.set_stage_origins,
    c.SetStageStorage: stage_storage.set_stage_storage,
    c.AssignPipeline: pipelines.assign_pipeline,
    c.RevokePipeline: pipelines.revoke_pipeline,
    c.AssignSourcePartitions: pipelines.assign_source_partitions,
    c.RevokeSourcePartitions: pipelines.revoke_source_partitions,
    c.SeekPartitions: pipelines.seek_partitions,
    c.QuarantineRecords: quarantine.quarantine_records,
    c.ReleaseRecords: quarantine.release_records,
    c.CommitPositions: positions.commit_positions,
    c.JoinGroup: groups.join_group,
    c.LeaveGroup: groups.leave_group,
    c.AssignPartitions: groups.assign_partitions,
    c.CommitGroupOffset: groups.commit_group_offset,
    c.CommitGroupOffsets: groups.commit_group_offsets,
    c.ResetGroupOffsets: groups.reset_group_offsets,
    c.CommitSourceOffset: progress.commit_source_offset,
    c.AdvanceWatermark: progress.advance_watermark,
    c.SaveServiceCheckpoint: progress.save_service_checkpoint,
    c.CreateJoinToken: admission.create_join_token,
    c.UseJoinToken: admission.use_join_token,
    c.DeleteJoinToken: admission.delete_join_token,
    c.RevokeIdentity: admission.revoke_identity,
}
"""The function that applies each type of command."""
