"""Whether the records of a pipeline may take other ways from now on.

A record is recognised by the way that it came. Where stages or edges change, those that were under
way come again as others, and a sink that has written them writes them once more. A pipeline that
promises `exactly-once` therefore changes them only while nothing is under way. A stage
with `renamedFrom` keeps its identity in record IDs, so a rename alone is possible at any time.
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
    """Return why a document cannot replace the recorded one now; empty: it can.

    `renames` has the previous ID of each renamed stage, by its new ID.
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
    return (
        "with exactly-once, stages and edges change only while no record is under way: apply it "
        "with enabled: false and the stages as they were, wait until it is Stopped, then apply this"
        ". A stage that only gets a new id needs no pause if it has renamedFrom"
    )


def keeps_ways(before: Pipeline, after: Pipeline) -> bool:
    """Whether what is under way in one version goes on in the next one, as sidecars decide it.

    It does if records take the same ways. How often they are tried, how long a call may take, what
    a service is configured with and which records an edge takes may all have changed.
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
    """Whether all that was read has ended."""
    if record.phase is PipelinePhase.STOPPED:
        return NOT_DRAINED not in record.reason
    if record.phase is PipelinePhase.COMPLETED:
        return True
    sources = [stage.id for stage in pipeline.stages if stage.kind is ServiceKind.SOURCE]
    return not any(state.partitions_of(record.pipeline_id, source) for source in sources)
