"""Determine which versions of its service a stage uses, given the verdict on its canary.

A verdict never changes the manifest, so applying the same manifest again cannot undo it. It holds
for one pair of stable and canary version, and is void once the manifest names another pair.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.router.records import (
    CanaryPhase,
    CanaryRecord,
    InstanceAssignment,
    PipelineRecord,
)
from conveyor_registry.core.handover import Registered, StageIndex, surplus_of
from conveyor_registry.model import Pipeline, ServiceKind, Stage


def trial_of(record: PipelineRecord, stage: Stage) -> CanaryRecord | None:
    """Return the recorded trial of the canary that a stage currently names, if any."""
    trial = record.canaries.get(stage.id)
    if trial is None or stage.canary is None:
        return None
    return trial if (trial.stable, trial.version) == (stage.version, stage.canary.version) else None


def with_version(stage: Stage, version: str) -> Stage:
    """Return a stage that uses only this version."""
    return stage.model_copy(update={"version": version, "canary": None})


def after_verdict(record: PipelineRecord, stage: Stage) -> Stage:
    """Return the stage as it runs: after a verdict, with the winning version and no canary."""
    trial = trial_of(record, stage)
    if trial is None or trial.phase is CanaryPhase.RUNNING:
        return stage
    return with_version(
        stage, trial.version if trial.phase is CanaryPhase.PROMOTED else trial.stable
    )


def after_verdicts(record: PipelineRecord | None, pipeline: Pipeline) -> Pipeline:
    """Apply `after_verdict` to every stage."""
    if record is None or not record.canaries:
        return pipeline
    stages = tuple(after_verdict(record, stage) for stage in pipeline.stages)
    return pipeline.model_copy(update={"spec": pipeline.spec.model_copy(update={"stages": stages})})


def canary_version(record: PipelineRecord, stage: Stage) -> str | None:
    """Return the version of a stage's canary, or None if it has none or that was promoted."""
    if stage.canary is None or after_verdict(record, stage).version == stage.canary.version:
        return None
    return stage.canary.version


def running_trials(record: PipelineRecord) -> dict[str, int]:
    """Return the IDs of the trials that have no verdict, by stage."""
    trials = record.canaries.items()
    return {stage: one.started_ms for stage, one in trials if one.phase is CanaryPhase.RUNNING}


def departing(
    state: Registered,
    record: PipelineRecord,
    pipeline: Pipeline,
    rows: Sequence[InstanceAssignment],
) -> frozenset[StageIndex]:
    """Return the instances that must drain: those of unused versions, and the surplus.

    Each version has the stage's `parallelism`. A canary leaves with the last stable instance.
    """
    stages = {
        stage.id: after_verdict(record, stage)
        for stage in pipeline.stages
        if stage.version is not None and stage.kind is not ServiceKind.SOURCE
    }
    if not stages:
        return surplus_of(pipeline, rows, state.sidecars)
    stable, canaries, unused = [], [], []
    for row in rows:
        stage, service = stages.get(row.stage), state.services.get(row.service_id)
        if stage is None or service is None or service.version == stage.version:
            stable.append(row)
        elif stage.canary is not None and service.version == stage.canary.version:
            canaries.append(row)
        else:
            unused.append(row)
    served = {row.stage for row in stable if row.service_id in state.services}
    unused += [row for row in canaries if row.stage not in served]
    return frozenset((row.stage, row.index) for row in unused).union(
        surplus_of(pipeline, stable, state.sidecars), surplus_of(pipeline, canaries, state.sidecars)
    )
