"""The `ConsumerGroups` service: cooperative membership and offsets."""

from __future__ import annotations

from conveyor_grpc.convert.groups import grant_message, group_message
from conveyor_grpc.errors import NotFoundError, RefusedError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import groups_pb2 as wire
from conveyor_grpc.wire.groups_pb2_grpc import ConsumerGroupsServicer
from conveyor_grpc.wire.registry_pb2 import Group, LeaveGroupResponse
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry.cooperative_groups import CooperativeGroups
from conveyor_registry.core.groups import group_key
from conveyor_registry.model import DEFAULT_NAMESPACE
from conveyor_router.applications.confirmed_state import confirmed_state
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators.resources import found


class GroupsServicer(ConsumerGroupsServicer):
    """Serves `ConsumerGroups` on the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._groups = CooperativeGroups(plane.log, plane.liveness, plane.now_ms)

    async def JoinGroup(  # noqa: N802
        self, request: wire.JoinMemberRequest, context: Context
    ) -> wire.MemberAssignment:
        """Add a member, and create the group if it is new."""
        key = group_key(request.namespace, request.group_id)
        async with self._plane.quotas() as quotas:
            more = {"groups": int(key not in (await self._plane.leader_state()).groups)}
            if problem := quotas.take(request.namespace or DEFAULT_NAMESPACE, more):
                raise RefusedError(problem)
            await self._groups.join(
                key,
                request.member_id,
                request.partitions,
                lease_ms=request.lease.ToMilliseconds(),
                revoke_timeout_ms=request.revoke_timeout.ToMilliseconds(),
            )
        return await self._renew(key, request.member_id)

    async def HeartbeatGroup(  # noqa: N802
        self, request: wire.MemberHeartbeatRequest, context: Context
    ) -> wire.MemberAssignment:
        """Reassign what a member has released, and renew its lease."""
        key = group_key(request.namespace, request.group_id)
        if request.released_generation:
            self._plane.require_leading()
            await self._groups.release(key, request.member_id, request.released_generation)
        return await self._renew(key, request.member_id)

    async def LeaveGroup(  # noqa: N802
        self, request: wire.LeaveMemberRequest, context: Context
    ) -> LeaveGroupResponse:
        """Remove a member."""
        self._plane.require_leading()
        key = group_key(request.namespace, request.group_id)
        return LeaveGroupResponse(was_member=await self._groups.leave(key, request.member_id))

    async def CommitOffsets(  # noqa: N802
        self, request: wire.CommitOffsetsRequest, context: Context
    ) -> wire.CommitOffsetsResponse:
        """Advance the offsets of partitions that the member owns."""
        await self._plane.propose(
            RouterCommand.CommitGroupOffsets(
                group_id=group_key(request.namespace, request.group_id),
                member_id=request.member_id,
                generation=request.generation,
                offsets=dict(request.offsets),
            )
        )
        return wire.CommitOffsetsResponse()

    async def DescribeGroup(  # noqa: N802
        self, request: wire.DescribeGroupRequest, context: Context
    ) -> Group:
        """Return a group's members and offsets."""
        state = await self._state()
        return found(state, self._plane, "Group", request.namespace, request.group_id).group

    async def ResetOffsets(  # noqa: N802
        self, request: wire.ResetOffsetsRequest, context: Context
    ) -> Group:
        """Set or delete the offsets of a group without members."""
        key = group_key(request.namespace, request.group_id)
        await self._plane.propose(
            RouterCommand.ResetGroupOffsets(
                group_id=key,
                generation=request.generation,
                offsets={**dict.fromkeys(request.deleted), **request.offsets},
            )
        )
        return group_message((await self._plane.node.state()).groups[key])

    async def _renew(self, key: str, member_id: str) -> wire.MemberAssignment:
        grant = self._groups.renew((await self._state()).groups.get(key), member_id)
        if grant is None:
            raise NotFoundError(
                f"{member_id!r:.200} is not a member: its lease expired, or it did not release a "
                "partition within its revoke timeout; stop its work and join with a new member ID"
            )
        return grant_message(grant)

    async def _state(self) -> RouterState:
        """Return the state of a confirmed leader. A deposed one must not renew leases."""
        self._plane.require_leading()
        state = await confirmed_state(self._plane)
        self._plane.require_leading()
        return state
