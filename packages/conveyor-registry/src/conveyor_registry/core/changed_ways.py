"""Decide whether a change to a pipeline alters the routes of its records.

A record ID is derived from the route that the record took. If stages or edges change, in-flight
records are redelivered with different IDs, and a sink that has already written them writes them
again. An `exactly-once` pipeline may therefore change its routes only while it is drained. A stage
with `renamedFrom` keeps its identity in record IDs, so a pure rename is allowed at any time.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_raft.router import PipelinePhase, PipelineRecord, RouterState
from conveyor_registry.core.matching import parsed_pipeline
from conveyor_registry.core.pipeline_steps import NOT_DRAINED
from conveyor_registry.model import Pipeline
from conveyor_registry.model.policies import Delivery
from conveyor_registry.model.service_kind import ServiceKind

_CALLED_ALIKE = {ServiceKind.LOOKUP: ServiceKind.TRANSFORM}
"""To a sidecar, a lookup is a transform with one output for each record."""


def reason_against(
    state: RouterState,
    record: PipelineRecord,
    document: Pipeline,
    renames: Mapping[str, str] | None = None,
) -> str:
    """Return why a document cannot replace the current one now, or `""` if it can.

    `renames` maps the new ID of each renamed stage to its previous ID.
    """
    before = parsed_pipeline(record.manifest)
    if Delivery.EXACTLY_ONCE not in (before.delivery, document.delivery):
        return ""
    renames = renames or {}
    # Retained outputs name stages in their routes: a reused ID would send them to another stage.
    reuses_id = any(stage.id in renames.values() for stage in document.stages)
    is_same = not reuses_id and _ways(before, {}) == _ways(document, renames)
    if is_same or is_drained(state, record, before):
        return ""
    rule = "with exactly-once, stages and edges can change only while no record is in flight"
    if record.phase is PipelinePhase.STOPPED:
        return (
            f"{rule}, and the pipeline stopped without draining: resume it with all its services "
            "running, let it catch up, and pause it again"
        )
    return (
        f"{rule}: apply the current stages with enabled: false, wait until the pipeline is "
        "Stopped, then apply this change. A stage that only gets a new id needs no pause if it has "
        "renamedFrom"
    )


def keeps_ways(before: Pipeline, after: Pipeline) -> bool:
    """Return whether sidecars carry in-flight records over to the new version.

    They do if the routes are unchanged. Retries, timeouts, service configuration and edge
    conditions may all differ.
    """

    def kept(pipeline: Pipeline) -> object:
        edges = [
            (edge.id, edge.order, edge.slow, edge.spill_bytes_max, edge.wait_timeout_ms)
            for edge in pipeline.edges
        ]
        return edges, {
            (stage.id, _CALLED_ALIKE.get(stage.kind, stage.kind)) for stage in pipeline.stages
        }

    return kept(before) == kept(after)


def _ways(pipeline: Pipeline, renames: Mapping[str, str]) -> tuple[object, object]:
    def old(stage: str) -> str:
        return renames.get(stage, stage)

    return (
        {(old(stage.id), stage.kind) for stage in pipeline.stages},
        {(old(edge.from_stage), old(edge.to_stage)) for edge in pipeline.edges},
    )


def is_drained(state: RouterState, record: PipelineRecord, pipeline: Pipeline) -> bool:
    """Return whether every record that was read has been acknowledged."""
    if record.phase is PipelinePhase.STOPPED:
        return NOT_DRAINED not in record.reason
    if record.phase is PipelinePhase.COMPLETED:
        return True
    sources = [stage.id for stage in pipeline.stages if stage.kind is ServiceKind.SOURCE]
    return not any(state.partitions_of(record.pipeline_id, source) for source in sources)
