"""The `ShadowDirectory` service, and the leader's report on shadows that cannot run."""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.identity.callers import caller
from conveyor_grpc.identity.principals import Role
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_grpc.wire.shadows_pb2_grpc import ShadowDirectoryServicer
from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_registry.core.matching import applied_document, parsed_pipeline
from conveyor_registry.core.shadows import Shadow, ShadowServices, shadow_of, shadow_services
from conveyor_registry.model import DocumentRefused
from conveyor_router.control_plane import ControlPlane
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

POLICY = "shadow"
INSTANCES_MAX = 64


class ShadowDirectory(ShadowDirectoryServicer):
    """Serves `ShadowDirectory` on the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        plane.policy_reporters[POLICY] = _reports

    async def FindShadow(  # noqa: N802
        self, request: wire.FindShadowRequest, context: Context
    ) -> wire.FindShadowResponse:
        """Return the instances that may receive a stage's copies."""
        state = await self._plane.leader_state()
        record = state.pipelines.get(request.pipeline)
        found = record and _shadows(state, record).get(request.stage)
        if not found:
            raise NotFoundError(f"stage {request.stage!r} of {request.pipeline!r} has no shadow")
        shadow, (services, problem, remedy) = found
        response = wire.FindShadowResponse(
            comparison=shadow.comparison, problem=problem and f"{problem}; {remedy}"
        )
        for one in services[:INSTANCES_MAX]:
            response.instances.add(
                sidecar_id=one.sidecar_id,
                sidecar_endpoint=state.sidecars[one.sidecar_id].endpoint,
                service_id=one.service_id,
                service_name=one.service_name,
                service_endpoint=one.endpoint,
                concurrency_max=one.concurrency_max or 1,
                batch_records_max=one.batch_records_max,
                batch_bytes_max=one.batch_bytes_max,
            )
        who, sidecars = caller(), {one.sidecar_id for one in services}
        if who is None or (who.role is Role.SIDECAR and who.name in sidecars):
            response.config.update(shadow.config)
        return response


def _shadows(
    state: RouterState, record: PipelineRecord
) -> dict[str, tuple[Shadow, ShadowServices]]:
    try:
        pipeline = parsed_pipeline(record.manifest)
    except DocumentRefused:
        return {}
    found = {}
    for stage in [one for one in pipeline.stages if one.shadow]:
        document = applied_document(state.manifests, pipeline.namespace, stage.kind, stage.service)
        if shadow := shadow_of(stage, document, record.created_ms):
            services = shadow_services(state, record, stage, document, shadow.version)
            found[stage.id] = shadow, services
    return found


def _reports(state: RouterState, record: PipelineRecord) -> Iterator[tuple[str, PolicyReport]]:
    for stage, (shadow, (services, problem, remedy)) in _shadows(state, record).items():
        message = f"copies of its records go to version {shadow.version!r}"
        report = PolicyReport(
            policy=POLICY,
            state="unavailable" if problem else "comparing",
            message=f"the shadow receives nothing: {problem}" if problem else message,
            impact=Impact.WARNING if problem else Impact.NONE,
            remedy=remedy,
            gauges={"instances": len(services)},
        )
        yield stage, report
