"""The `RegistryService`, for self-registered services and consumer groups.

This is a thin adapter from messages to `conveyor_registry` calls on the leader. A service registers
its full capabilities, so that pipelines can be validated against it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager

from conveyor_grpc.convert.groups import assignment_message, group_message
from conveyor_grpc.convert.services import (
    TYPE_OF_KIND,
    check_endpoint,
    duration,
    health_of,
    offer_of,
    service_message,
)
from conveyor_grpc.errors import (
    DeniedError,
    InvalidRequestError,
    NotFoundError,
    RefusedError,
)
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import registry_pb2 as wire
from conveyor_grpc.wire.registry_pb2_grpc import RegistryServiceServicer
from conveyor_raft.router import RouterCommand, ServiceHealth, ServiceRecord
from conveyor_registry import GroupCoordinator, ServiceRegistry, model
from conveyor_registry.core.groups import group_key
from conveyor_registry.core.reported_health import keeping_health
from conveyor_router.applications.service_watch import ServiceWatches
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import may_change, sees
from conveyor_sdk.wire.info_pb2 import KIND_UNSPECIFIED


class RegistryServicer(RegistryServiceServicer):
    """Serves `RegistryService` on the leader, and its watches on any router."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._registry = ServiceRegistry(plane.log, liveness=plane.liveness)
        self._watches = ServiceWatches(plane)
        self._groups = GroupCoordinator(plane.log, liveness=plane.liveness)

    async def Register(  # noqa: N802
        self, request: wire.RegisterRequest, context: Context
    ) -> wire.RegisterResponse:
        """Register a service that has no sidecar."""
        plane = self._plane
        plane.require_leading()
        check_endpoint(request.endpoint, "endpoint")
        offer = offer_of(
            service_id=request.service_id,
            description=request.description,
            endpoint=request.endpoint,
            namespace=request.namespace,
            group_id=request.group_id,
        )
        lease_ms = plane.options.service_lease_ms
        if request.HasField("lease"):
            lease_ms = request.lease.ToMilliseconds()
        command = RouterCommand.RegisterService(**offer.model_dump(), lease_ms=lease_ms)
        known = (await plane.leader_state()).services.get(request.service_id)
        if known is not None and not may_change(known):
            raise DeniedError(
                f"service {request.service_id!r:.80} is registered by another sidecar or namespace"
            )
        async with self._room(request.namespace, services=int(known is None)):
            outcome = await plane.propose(keeping_health(command, known))
        plane.liveness.beat_service(request.service_id, plane.now_ms())
        return wire.RegisterResponse(
            lease=duration(lease_ms),
            heartbeat_interval=duration(min(lease_ms // 3, plane.options.service_heartbeat_ms)),
            revision=outcome.revision,
        )

    @asynccontextmanager
    async def _room(self, namespace: str, **more: int) -> AsyncIterator[None]:
        """Reserve quota in a namespace for the duration of a proposal.

        Raises:
            RefusedError: The quota would be exceeded.
        """
        async with self._plane.quotas() as quotas:
            if problem := quotas.take(namespace or model.DEFAULT_NAMESPACE, more):
                raise RefusedError(problem)
            yield

    async def Deregister(  # noqa: N802
        self, request: wire.DeregisterRequest, context: Context
    ) -> wire.DeregisterResponse:
        """Remove a service."""
        known = (await self._plane.leader_state()).services.get(request.service_id)
        if known is None or not may_change(known):
            return wire.DeregisterResponse(existed=False)
        return wire.DeregisterResponse(existed=await self._registry.deregister(request.service_id))

    async def Heartbeat(  # noqa: N802
        self, request: wire.ServiceHeartbeatRequest, context: Context
    ) -> wire.ServiceHeartbeatResponse:
        """Renew a lease in the leader's memory."""
        known = (await self._plane.leader_state()).services.get(request.service_id)
        if known is None or not may_change(known):
            raise NotFoundError(f"there is no service {request.service_id!r:.80}; register it")
        lease = await self._registry.heartbeat(
            request.service_id, health_of(request.health), request.reason
        )
        return wire.ServiceHeartbeatResponse(lease=duration(round(lease.total_seconds() * 1000)))

    async def ListServices(  # noqa: N802
        self, request: wire.ListServicesRequest, context: Context
    ) -> wire.ListServicesResponse:
        """Return the services that match."""
        state = await self._plane.leader_state()
        if request.kind not in (KIND_UNSPECIFIED, *TYPE_OF_KIND):
            raise InvalidRequestError(f"{request.kind} is not a valid service kind")
        services = [
            service_message(record, self._plane.heard_ms(service_id=record.service_id))
            for _, record in sorted(state.services.items())
            if sees(record.namespace) and _matches(record, request)
        ]
        return wire.ListServicesResponse(services=services, revision=state.revision)

    async def WatchServices(  # noqa: N802
        self, request: wire.WatchServicesRequest, context: Context
    ) -> AsyncIterator[wire.WatchServicesResponse]:
        """Stream the changes to the services that match."""
        async with aclosing(self._watches.stream(request)) as responses:
            async for response in responses:
                yield response

    async def JoinGroup(  # noqa: N802
        self, request: wire.JoinGroupRequest, context: Context
    ) -> wire.JoinGroupResponse:
        """Join a consumer group."""
        state = await self._plane.leader_state()
        key = group_key("", request.group_id)
        async with self._room("", groups=int(key not in state.groups)):
            assignment = await self._groups.join_group(
                key,
                request.member_id,
                request.service_name,
                list(request.topics),
                partitions=list(request.partition_names) or None,
            )
        return wire.JoinGroupResponse(assignment=assignment_message(assignment))

    async def LeaveGroup(  # noqa: N802
        self, request: wire.LeaveGroupRequest, context: Context
    ) -> wire.LeaveGroupResponse:
        """Leave a consumer group."""
        self._plane.require_leading()
        was_member = await self._groups.leave_group(
            group_key("", request.group_id), request.member_id
        )
        return wire.LeaveGroupResponse(was_member=was_member)

    async def HeartbeatGroup(  # noqa: N802
        self, request: wire.HeartbeatGroupRequest, context: Context
    ) -> wire.HeartbeatGroupResponse:
        """Renew a membership in a consumer group."""
        self._plane.require_leading()
        assignment = await self._groups.heartbeat(
            group_key("", request.group_id), request.member_id
        )
        return wire.HeartbeatGroupResponse(assignment=assignment_message(assignment))

    async def GetGroup(  # noqa: N802
        self, request: wire.GetGroupRequest, context: Context
    ) -> wire.GetGroupResponse:
        """Return a consumer group."""
        state = await self._plane.leader_state()
        record = state.groups.get(group_key("", request.group_id))
        if record is None:
            visible = [key for key, one in state.groups.items() if not one.namespace]
            close = model.nearest(request.group_id, visible)
            hint = f"; did you mean {close!r}?" if close else ""
            raise NotFoundError(f"there is no group {request.group_id!r}{hint}")
        return wire.GetGroupResponse(group=group_message(record))


def _matches(record: ServiceRecord, request: wire.ListServicesRequest) -> bool:
    return (
        request.name in ("", record.service_name)
        and request.namespace_filter in ("", record.namespace)
        and (request.kind == KIND_UNSPECIFIED or TYPE_OF_KIND[request.kind] is record.service_type)
        and (not request.healthy_only or record.health is ServiceHealth.HEALTHY)
        and all(record.labels.get(key) == value for key, value in request.labels.items())
    )
