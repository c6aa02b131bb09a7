"""Records which stages accept tables, so that their producers may emit tables instead of rows.

Record IDs depend on that choice, so it must not change because a consumer is briefly absent. A
stage without a registered service therefore keeps its last value.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_raft.router.state import RouterState


def note_table_stage(state: RouterState, pipeline_id: str, stage: str) -> None:
    """Record whether all registered services that run a stage accept tables."""
    pipeline = state.pipelines.get(pipeline_id)
    if pipeline is None:
        return
    votes = {
        service is not None and service.accepts_tables
        for instance in state.instances_of(pipeline_id, stage)
        # A static endpoint has no registration, and never accepts tables.
        if (service := state.services.get(instance.service_id)) or not instance.service_id
    }
    if votes and all(votes) != (stage in pipeline.table_stages):
        stages = tuple(sorted({*pipeline.table_stages} ^ {stage}))
        state.put(replace(pipeline, table_stages=stages))


def note_service(state: RouterState, pipeline_id: str, stage: str, service_id: str) -> None:
    """Update a stage that a service now runs. This is cheap if the service changes nothing."""
    service, pipeline = state.services.get(service_id), state.pipelines.get(pipeline_id)
    accepts = service is not None and service.accepts_tables
    if pipeline is not None and accepts != (stage in pipeline.table_stages):
        note_table_stage(state, pipeline_id, stage)
