"""Make a pipeline that completed in an earlier run read what has arrived since.

The routers never reopen a finished partition. A seek to its own position does, and reads nothing
twice. It is safe only on a completed pipeline, because it also resets the end of input downstream.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.pipelines.pausing import enable
from conveyor_registry.core.stage_databases import name_of
from conveyor_sdk.wire.info_pb2 import Kind, ServiceDescription

Finished = tuple[str, str, int]
"""The stage, name and term of a finished partition."""


@dataclass(slots=True)
class Reopening:
    """What a completed pipeline needs in order to read its new input.

    Attributes:
        seeks: The partitions to reopen, by source stage.
        resets: The transforms whose state must be emptied, if the seeks may not reach them all.
        is_paused: Whether the pipeline was kept paused for this plan.
        has_new: Whether a source offers a partition that was never read.
        warnings: What the operator should know about the result.
        waits_for: Why the pipeline cannot be reopened yet, if so.
        error: Why it cannot be reopened at all, if so.
    """

    seeks: dict[str, list[Position]] = field(default_factory=dict)
    resets: list[str] = field(default_factory=list)
    is_paused: bool = False
    has_new: bool = False
    warnings: list[str] = field(default_factory=list)
    waits_for: str = ""
    error: str = ""


def services_by_stage(
    status: PipelineStatusResponse, registered: Iterable[ServiceDescription]
) -> dict[str, ServiceDescription]:
    """Return the service of each stage that has one."""
    known = {(Kind.Name(one.kind), one.name): one for one in registered}
    keys = {
        one.stage: (f"KIND_{one.kind.upper()}", one.connector_service or one.service_name)
        for one in status.stages
    }
    return {stage: known[key] for stage, key in keys.items() if key in known}


def offered(source: ServiceDescription) -> set[str]:
    """Return the partitions that a source has now."""
    return set() if source.no_partitions else set(source.partitions or ["0"])


def finished_partitions(status: PipelineStatusResponse) -> set[Finished]:
    """Return the finished partitions. One that is reopened gets another term."""
    return {(one.stage, one.partition, one.term) for one in status.positions if one.finished}


def has_completed(status: PipelineStatusResponse) -> bool:
    """Return whether a pipeline has completed, or was paused with no unfinished position."""
    summary = status.summary
    is_paused = not (summary.enabled or summary.paused_for)
    is_read = all(one.finished for one in status.positions)
    return summary.phase == "Completed" or (is_paused and is_read)


def plan_reopening(
    status: PipelineStatusResponse,
    services: Mapping[str, ServiceDescription],
    earlier: Collection[Finished],
    *,
    replay: bool,
) -> Reopening:
    """Plan to reopen the partitions that finished `earlier`, or with `replay` to reread all."""
    plan = Reopening(is_paused=not status.summary.enabled)
    for stage in status.stages:
        service = services.get(stage.stage)
        if service is None:
            if stage.kind == "Source" or stage.database or (replay and stage.connector_service):
                plan.waits_for = f"stage {stage.stage!r} has no service {stage.service_name!r}"
        elif problem := service.problem or service.database_problem:
            plan.waits_for = f"stage {stage.stage!r}: {problem}"
        elif stage.kind == "Source":
            known = [one for one in status.positions if one.stage == stage.stage]
            _plan_source(plan, stage.stage, offered(service), known, None if replay else earlier)
        elif stage.kind != "Transform" or replay:
            continue
        elif stage.database and stage.database != name_of(service.database):
            # The routers would take the seek for a restore, and accept the empty database.
            plan.waits_for = (
                f"stage {stage.stage!r} cannot find the database with its state; restore it, check "
                "CONVEYOR_STATE, or read all input again with --replay"
            )
        elif service.bounded or service.hears_of_end:
            plan.warnings.append(
                f"stage {stage.stage!r} closed its windows when the previous run ended; new "
                "records for those windows produce separate, partial results"
            )
    if replay and any(o.kind == "Source" and o.stage not in plan.seeks for o in status.stages):
        transforms = [one.stage for one in status.stages if one.kind == "Transform"]
        plan.resets = [o for o in transforms if o in services and services[o].transactional]
    return plan


def _plan_source(
    plan: Reopening,
    stage: str,
    names: set[str],
    known: Sequence[Position],
    earlier: Collection[Finished] | None,
) -> None:
    plan.has_new |= bool(names - {one.partition for one in known})
    # A partition that is gone, such as an archived file, could never finish again.
    due = [one for one in known if one.partition in names]
    if earlier is not None:
        old = [one for one in due if (stage, one.partition, one.term) in earlier]
        due = [one for one in old if one.HasField("position") or not one.ordinal]
        if len(due) < len(old):
            text = (
                f"source {stage!r} yields no positions, so it cannot continue what an earlier run "
                "has read; yield `record, position`, or read all input again with --replay"
            )
            if names == {"0"}:
                plan.error = text
            else:
                plan.warnings.append(text)
    if due:
        plan.seeks[stage] = due


async def reopen(admin: RouterAdminClient, pipeline: str, plan: Reopening, *, replay: bool) -> None:
    """Carry out a plan. The pipeline is no longer completed if there may be input to read."""
    namespace, _, name = pipeline.partition("/")
    # Several sources must resume together, and new partitions alone do not restart a pipeline.
    pauses = len(plan.seeks) > 1 or (plan.has_new and not plan.seeks)
    if pauses:
        await enable(admin, namespace, name, enabled=False)
    if plan.resets:
        await admin.reset_state(name, plan.resets, namespace=namespace)
    for stage, positions in plan.seeks.items():
        if replay:
            names = [one.partition for one in positions]
            await admin.seek(
                name, namespace=namespace, stage=stage, partitions=names, reset_state=True
            )
        else:
            await admin.seek(name, namespace=namespace, stage=stage, positions=positions)
    if pauses or plan.is_paused:
        await enable(admin, namespace, name, enabled=True)
