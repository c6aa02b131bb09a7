"""`ResetState`: gives transforms an empty state while sources keep their positions.

Nothing is deleted here. Each stage gets a new storage ID, under which its service finds no data, so
the reset is atomic for all instances, including those that are down. Record IDs stay the same, so
downstream stages still deduplicate redelivered records.
"""

from __future__ import annotations

from collections.abc import Collection

from conveyor_grpc.convert.data_effects import effect_messages
from conveyor_grpc.errors import InvalidRequestError, NotFoundError, RefusedError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.router import PipelineRecord, RouterCommand, RouterState
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry import Matcher, model
from conveyor_registry.core.data_effects import keeps_state
from conveyor_registry.core.seek_effects import state_reset
from conveyor_registry.core.stage_storage import outdated_sidecars, storage_commands
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators.status import pipeline_record


async def reset_state(
    plane: ControlPlane, request: wire.ResetStateRequest
) -> wire.ResetStateResponse:
    """Handle a `ResetStateRequest` on the leader.

    Raises:
        InvalidRequestError: The request names no stage.
        NotFoundError: The pipeline does not exist, or has no such stateful stage.
        RefusedError: A router or sidecar runs an earlier release.
    """
    if not request.stages:
        raise InvalidRequestError("name at least one stage to reset")
    state = await plane.leader_state()
    record = pipeline_record(state, request.namespace, request.name)
    pipeline, matcher = model.Pipeline.parse(record.manifest), Matcher(state)
    stateful = [one.id for one in pipeline.stages if keeps_state(matcher, record, one) is not False]
    graph, sources = model.Graph.of(pipeline), {one.id for one in pipeline.stages if one.source}
    effects = []
    for stage in dict.fromkeys(request.stages):
        if stage not in stateful:
            others = (
                f"stateful stages: {', '.join(stateful)}"
                if stateful
                else "it has no stateful stages"
            )
            raise NotFoundError(
                f"pipeline {record.pipeline_id} has no stage {stage!r} that keeps state; {others}"
            )
        upstream = sorted(graph.ancestors([stage]) & sources)
        effects.append(state_reset(stage, ", ".join(map(repr, upstream))))
    batch = RouterCommand.Batch(commands=reset_commands(state, record, request.stages))
    if request.dry_run:
        await plane.log.check(batch)
    else:
        await plane.propose(batch)
    revision = (await plane.leader_state()).revision
    return wire.ResetStateResponse(effects=effect_messages(effects), revision=revision)


def reset_commands(
    state: RouterState, record: PipelineRecord, stages: Collection[str]
) -> tuple[SingleCommand, ...]:
    """Return the commands that give these transforms an empty state.

    Raises:
        RefusedError: A sidecar runs an earlier release.
    """
    if stages and (why := outdated_sidecars(state, record.pipeline_id.partition("/")[0])):
        raise RefusedError(why)
    return tuple(storage_commands(state, record, {}, stages))
