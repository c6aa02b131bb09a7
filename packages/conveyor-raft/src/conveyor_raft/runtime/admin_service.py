"""`AdminService`: the operator API on a node's Raft port.

Status requests have no side effects. Leadership transfers and membership changes call the node's
own methods and fail in the same ways. With mutual TLS, an operator authenticates with the
certificate of any node that is not in `refused_nodes`, and changes are written to the audit log.
"""

from __future__ import annotations

import time
from typing import Any, Protocol

import grpc

from conveyor_raft.backup.backups import release
from conveyor_raft.backup.node_protocol import BackupNode
from conveyor_raft.backup.service import BackupServiceImpl, everybody
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.events import EventRecord
from conveyor_raft.observability.audit_log import audited
from conveyor_raft.status import RaftStatus
from conveyor_raft.transport.codec import decode_member, encode_member
from conveyor_raft.transport.grpc import Check
from conveyor_raft.transport.rpc_errors import refuse, refuse_caller
from conveyor_raft.wire import admin_pb2 as pb
from conveyor_raft.wire import admin_pb2_grpc, backup_pb2_grpc, raft_pb2

_Context = grpc.aio.ServicerContext[Any, Any]


class AdminNode(BackupNode, Protocol):
    """The part of `RaftNode` that the admin and backup services use."""

    @property
    def address(self) -> str:
        """The advertised Raft address."""

    def status(self) -> RaftStatus:
        """Return the node's current status."""

    async def transfer_leadership(self, to: int | None = None) -> NodeId:
        """Transfer leadership and return the ID of the new leader."""

    async def change_membership(self, change: MembershipChange) -> None:
        """Carry out a membership change."""


def serve_operators(node: AdminNode, server: grpc.aio.Server, check: Check) -> None:
    """Add the admin service to a server, and the backup service if there is a directory."""
    admin_pb2_grpc.add_RaftAdminServicer_to_server(AdminService(node, check=check), server)
    if node.config.backup_dir is not None or node.config.data_dir is not None:
        backups = BackupServiceImpl(node, check=check)
        backup_pb2_grpc.add_BackupServiceServicer_to_server(backups, server)


class AdminService(admin_pb2_grpc.RaftAdminServicer):
    """The admin service of one node. `check` authorizes each call."""

    def __init__(self, node: AdminNode, *, check: Check = everybody) -> None:
        self._node = node
        self._check = check

    async def GetStatus(  # noqa: N802
        self, request: pb.GetStatusRequest, context: _Context
    ) -> pb.GetStatusResponse:
        """Return the node's status and recent events."""
        await self._admit(context)
        node = self._node
        response = encode_status(node.status())
        response.raft_address = node.address
        response.release = release()
        response.clock_ms = time.time_ns() // 1_000_000
        response.events.extend(map(encode_event, node.events.recent()))
        return response

    async def TransferLeadership(  # noqa: N802
        self, request: pb.TransferLeadershipRequest, context: _Context
    ) -> pb.TransferLeadershipResponse:
        """Transfer leadership."""
        who = await self._admit(context)
        heir = f"node {request.to}" if request.to else "any node"
        try:
            with audited(who, context, "TransferLeadership", "transfer leadership to", heir):
                leader_id = await self._node.transfer_leadership(request.to or None)
        except RaftError as error:
            await refuse(context, error)
        return pb.TransferLeadershipResponse(leader_id=leader_id)

    async def ChangeMembership(  # noqa: N802
        self, request: pb.ChangeMembershipRequest, context: _Context
    ) -> pb.ChangeMembershipResponse:
        """Change the membership."""
        who = await self._admit(context)
        change = MembershipChange(
            add=tuple(map(decode_member, request.add)),
            promote=tuple(map(NodeId, request.promote)),
            remove=tuple(map(NodeId, request.remove)),
            update=tuple(map(self._updated, request.update)),
        )
        try:
            with audited(who, context, "ChangeMembership", "change", _in_words(change)):
                await self._node.change_membership(change)
        except RaftError as error:
            await refuse(context, error)
        return pb.ChangeMembershipResponse()

    def _updated(self, wire: raft_pb2.Member) -> Member:
        """Decode an updated member. An empty client address keeps the current one."""
        now = decode_member(wire)
        before = {member.node_id: member.client_address for member in self._node.members}
        return now._replace(client_address=now.client_address or before.get(now.node_id, ""))

    async def _admit(self, context: _Context) -> str | None:
        try:
            return self._check(context)
        except ValueError as error:
            await refuse_caller(context, error)


def _in_words(change: MembershipChange) -> str:
    parts = [
        *(f"add {one.node_id} at {one.raft_address!r}" for one in change.add),
        *(f"promote {node_id}" for node_id in change.promote),
        *(f"remove {node_id}" for node_id in change.remove),
        *(f"move {one.node_id} to {one.raft_address!r}" for one in change.update),
    ]
    return f"members ({', '.join(parts)})"


def encode_status(status: RaftStatus) -> pb.GetStatusResponse:
    """Convert a node's status to a message."""
    return pb.GetStatusResponse(
        node_id=status.node_id,
        cluster_id=status.cluster_id,
        role=status.role.value,
        term=status.term,
        leader_id=status.leader_id or 0,
        last_index=status.last_index,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        snapshot_index=status.snapshot_index,
        generation=status.generation,
        suspect=status.suspect,
        suspicion=status.suspicion,
        members=[
            pb.MemberState(member=encode_member(member), part=status.parts.get(member.node_id, ""))
            for member in status.members
        ],
        peers=[
            pb.PeerState(
                node_id=peer.node_id,
                connected=peer.connected,
                match_index=peer.match_index,
                state=peer.state,
            )
            for peer in status.peers
        ],
        waiting_for=status.waiting_for,
        statistics=status.statistics,
        stopped_because=status.stopped_because or "",
        standing=status.standing.value,
        disk_obstacle=status.disk_obstacle,
        troubles=status.health.troubles,
    )


def encode_event(record: EventRecord) -> pb.EventRecord:
    """Convert an event to a message."""
    return pb.EventRecord(
        code=record.event.code,
        name=record.event.name.lower(),
        timestamp_ms=record.timestamp_ms,
        message=record.message,
        fields={name: str(value) for name, value in record.fields.items()},
        sequence=record.sequence,
    )
