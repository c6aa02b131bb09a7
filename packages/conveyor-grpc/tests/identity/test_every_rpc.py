"""Every RPC of every proto against eight callers, on a router's and a sidecar's server."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from harness.every_rpc import Rpc, every_rpc, request_about
from harness.secured_router import credentials_of

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import ControlError, DeniedError, UnreachableError
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.callers import CallerInterceptor
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.server import Server, ServerOptions

pytestmark = pytest.mark.asyncio
TEXTS = {
    "namespace": "shop",
    "namespace_filter": "",
    "pipeline": "shop/flights",
    "sidecar_id": "pod-a",
    "kind": "Pipeline",
}
DOCUMENT = {"kind": "Pipeline", "metadata": {"name": "flights", "namespace": "shop"}}
CALLERS = {
    "s": Principal(Role.SIDECAR, "pod-a", "shop"),
    "b": Principal(Role.SIDECAR, "pod-b", "bank"),
    "r": Principal(Role.READER, "eve", "shop"),
    "o": Principal(Role.OPERATOR, "bob", "shop"),
    "f": Principal(Role.OPERATOR, "fay", "bank"),
    "A": Principal(Role.OPERATOR, "ann"),
    "R": Principal(Role.ROUTER, "2"),
}
"""The eighth caller is untrusted and cannot connect. The bank's callers ask about the shop."""
TABLE = """
control.v1.Accounts/ReadAccounts rofA roA
control.v1.Accounts/TraceRecord roA roA
control.v1.Barrier/Announce - -
control.v1.Barrier/Prepare - -
control.v1.CheckpointService/CommitPositions s s
control.v1.CheckpointService/GetPositions sroA sroA
control.v1.ConnectorChecks/Check oA oA
control.v1.ConsumerGroups/CommitOffsets soA soA
control.v1.ConsumerGroups/DescribeGroup sroAR sroAR
control.v1.ConsumerGroups/HeartbeatGroup soA soA
control.v1.ConsumerGroups/JoinGroup soA soA
control.v1.ConsumerGroups/LeaveGroup soA soA
control.v1.ConsumerGroups/ResetOffsets oA oA
control.v1.DeadLetters/Drop oA oA
control.v1.DeadLetters/Edit oA oA
control.v1.DeadLetters/ListGroups roA roA
control.v1.DeadLetters/Read roA roA
control.v1.DeadLetters/Redeliver s s
control.v1.DeadLetters/Redrive oA oA
control.v1.History/CopyHistory R R
control.v1.IdentityService/CreateToken oA oA
control.v1.IdentityService/DeleteToken ofA oA
control.v1.IdentityService/Join - -
control.v1.IdentityService/ListAccess oA oA
control.v1.IdentityService/ListTokens ofA oA
control.v1.IdentityService/Renew sbrofAR sroAR
control.v1.IdentityService/ReportCertificates R R
control.v1.IdentityService/Revoke oA oA
control.v1.ObjectStore/Create - -
control.v1.ObjectStore/Delete - -
control.v1.ObjectStore/List - -
control.v1.ObjectStore/Read - -
control.v1.ObjectStore/Watch - -
control.v1.RateLimits/LeaseShares s s
control.v1.RegistryService/Deregister sbofA soA
control.v1.RegistryService/GetGroup AR AR
control.v1.RegistryService/Heartbeat sbofA soA
control.v1.RegistryService/HeartbeatGroup A A
control.v1.RegistryService/JoinGroup A A
control.v1.RegistryService/LeaveGroup A A
control.v1.RegistryService/ListServices sbrofAR sroAR
control.v1.RegistryService/Register soA soA
control.v1.RegistryService/WatchServices sroAR sroAR
control.v1.RemoteScan/Scan - -
control.v1.RouterAdmin/Apply oA oA
control.v1.RouterAdmin/Audit roA roA
control.v1.RouterAdmin/ClusterStatus rofAR roAR
control.v1.RouterAdmin/Delete oA oA
control.v1.RouterAdmin/Get roA roA
control.v1.RouterAdmin/List roAR roAR
control.v1.RouterAdmin/PipelineStatus roAR roAR
control.v1.RouterAdmin/ReportCheckpoints oA oA
control.v1.RouterAdmin/Seek oA oA
control.v1.RouterAdmin/ResetState oA oA
control.v1.RouterAdmin/WatchEvents roA roA
control.v1.Settings/ChangeSettings A oA
control.v1.Settings/ListSettings A roA
control.v1.ShadowDirectory/FindShadow sroA sroA
control.v1.Shadows/CallShadow s s
control.v1.Shadows/ReadComparison roA roA
control.v1.SidecarService/DeregisterSidecar s s
control.v1.SidecarService/DescribeLinks sb s
control.v1.SidecarService/DrainSidecar sofA soA
control.v1.SidecarService/Heartbeat s s
control.v1.SidecarService/QuarantineRecords s s
control.v1.SidecarService/RegisterSidecar s s
control.v1.SidecarService/RelayHeartbeats R R
control.v1.SidecarService/RelayRegistrations R R
control.v1.SidecarService/ReleaseRecords soA soA
control.v1.SidecarService/WatchTable s s
control.v1.StageLogs/ReadLogs roA roA
control.v1.Taps/Tap roA roA
raft.v1.BackupService/CreateSnapshot - -
raft.v1.BackupService/DeleteSnapshot - -
raft.v1.BackupService/GetStateMetadata - -
raft.v1.BackupService/ListSnapshots - -
raft.v1.BackupService/RestoreSnapshot - -
raft.v1.BackupService/StreamSnapshot - -
raft.v1.BackupService/UploadSnapshot - -
raft.v1.Raft/AskSnapshotOffset - -
raft.v1.Raft/Exchange - -
raft.v1.Raft/Hello - -
raft.v1.Raft/SendSnapshot - -
raft.v1.RaftAdmin/ChangeMembership - -
raft.v1.RaftAdmin/GetStatus - -
raft.v1.RaftAdmin/TransferLeadership - -
service.v1.ConnectorHost/Check - -
service.v1.ConnectorHost/Configure - -
service.v1.DataPlane/Greet sb s
service.v1.DataPlane/Lanes sb s
service.v1.Ingress/Push sbofA soA
service.v1.Lookup/Find - -
service.v1.ServiceInfo/Describe - -
service.v1.ServiceLogs/Follow - -
service.v1.Sink/Write - -
service.v1.Sink/WriteStream - -
service.v1.Source/Read - -
service.v1.StageState/MarkState oA oA
service.v1.StageState/PurgeState oA oA
service.v1.StageState/ReadState oA oA
service.v1.StageState/WriteState oA oA
service.v1.Transform/Process - -
service.v1.Transform/ProcessStream - -
"""
"""The allowed callers of each method, on a router and on a sidecar of the shop.

The requests concern the namespace shop and its sidecar pod-a.
"""


def hosting(own: Credentials, rpcs: list[Rpc]) -> Server:
    """Return a server that gives admitted callers an empty response to every method."""
    options = ServerOptions(credentials=own.server())
    server = Server("127.0.0.1:0", options, extra_interceptors=[CallerInterceptor(own)])

    async def answer(request: Any, context: Any) -> bytes:
        return b""

    async def stream(request: Any, context: Any) -> AsyncIterator[bytes]:
        yield b""

    for service in {rpc.service for rpc in rpcs}:
        handlers = {}
        for rpc in rpcs:
            if rpc.service != service:
                continue
            method = rpc.descriptor
            kinds = ["stream" if one else "unary" for one in _streaming(method)]
            make = getattr(grpc, f"{'_'.join(kinds)}_rpc_method_handler")
            handlers[rpc.name] = make(
                stream if kinds[1] == "stream" else answer, rpc.request.FromString
            )
        generic = grpc.method_handlers_generic_handler(service, handlers)
        server.open().add_generic_rpc_handlers((generic,))
    return server


def _streaming(method: Any) -> tuple[bool, bool]:
    return method.client_streaming, method.server_streaming


async def may_call(channel: LeaderChannel, rpc: Rpc) -> bool:
    """Return whether a call reaches its handler."""
    request = request_about(rpc, TEXTS, DOCUMENT)
    takes, gives = _streaming(rpc.descriptor)
    serialize = rpc.request.SerializeToString
    try:
        if takes:

            async def requests() -> AsyncIterator[Any]:
                yield request

            made = "stream_stream" if gives else "stream_unary"
            ask: Any = lambda one: getattr(one, made)(rpc.path, serialize)  # noqa: E731
            connection = await channel._channel(channel.endpoints[0])
            call = ask(connection)(requests(), timeout=10)
            await (call.read() if gives else call)
        elif gives:
            stream = channel.stream_any(
                lambda one: one.unary_stream(rpc.path, serialize), request, silence_s=10
            )
            await anext(stream)
            await stream.aclose()
        else:
            await channel.call_any(lambda one: one.unary_unary(rpc.path, serialize), request)
    except DeniedError:
        return False
    except grpc.aio.AioRpcError as error:
        assert error.code() is grpc.StatusCode.PERMISSION_DENIED, (rpc.path, error)
        return False
    return True


@pytest.mark.long
@pytest.mark.parametrize(
    ("who", "column"),
    [(Principal(Role.ROUTER, "1"), 1), (Principal(Role.SIDECAR, "pod-c", "shop"), 2)],
    ids=["router", "sidecar"],
)
async def test_everybody_calls_what_the_table_says_and_nothing_else(
    who: Principal, column: int, tmp_path: Path
) -> None:
    """A new method must be added to the table, and is denied until then."""
    authority, rpcs = Authority.create(time.time()), every_rpc()
    own = credentials_of(tmp_path / "server", authority, who)
    to = CallSecurity.to_routers if who.role is Role.ROUTER else CallSecurity.to_sidecars
    async with hosting(own, rpcs) as server:
        allowed: dict[str, str] = {rpc.path: "" for rpc in rpcs}
        for letter, caller in CALLERS.items():
            security = to(credentials_of(tmp_path / letter, authority, caller))
            async with LeaderChannel([server.address], security=security) as channel:
                came = await asyncio.gather(*(may_call(channel, rpc) for rpc in rpcs))
            for rpc, may in zip(rpcs, came, strict=True):
                allowed[rpc.path] += letter if may else ""
        async with LeaderChannel([server.address]) as channel:
            with pytest.raises((UnreachableError, ControlError)):
                await channel.call_any(
                    lambda one: one.unary_unary(rpcs[0].path), b"", timeout_s=0.5
                )
    rows = [line.split() for line in TABLE.strip().splitlines()]
    assert {path.removeprefix("/conveyor."): who or "-" for path, who in allowed.items()} == {
        row[0]: row[column] for row in rows
    }
