"""An in-process router with TLS on both ports, and a CA that issues callers' certificates.

Tests can inspect it. Tests that measure memory or time use `secured_router` instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc

from conveyor_config import RouterSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.authority import key_pem
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.principals import Principal, Role, router_name
from conveyor_grpc.wire.admin_pb2 import ClusterStatusRequest
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_raft.testing.certificates import Authority, Issued
from conveyor_router.node import RouterProcess
from harness.obedient_nodes import free_addresses

LEASE_S = 3.0
"""The duration of a sidecar's lease."""
ANN = Principal(Role.OPERATOR, "ann")


class IssuingRouter:
    """A running router, with a CA that issues any certificate a test needs."""

    def __init__(self, folder: Path) -> None:
        self.issuer = Authority("conveyor")
        self.address, self.raft_address = free_addresses(2)
        folder.mkdir(exist_ok=True)
        (folder / "ca.pem").write_bytes(self.issuer.pem)
        (folder / "ca.key").write_bytes(key_pem(self.issuer._key))
        (folder / "ca.key").chmod(0o600)
        self.settings = RouterSettings(
            node_id=1,
            data_dir=folder / "data",
            listen_addr=self.address,
            raft_addr=self.raft_address,
            security={"ca": folder / "ca.pem", "ca_key": folder / "ca.key"},
            registry={"sidecar_heartbeat_secs": LEASE_S / 2, "sidecar_lease_secs": LEASE_S},
        )

    def issue(self, who: Principal, **fields: Any) -> Issued:
        """Issue a certificate for a principal."""
        names = who.dns_names("conveyor")
        return self.issuer.issue(uris=[who.uri("conveyor")], dns_names=names, **fields)

    def security(self, issued: Issued) -> CallSecurity:
        """Return the call credentials for a certificate."""
        presented = Presented(self.issuer.pem, issued.key, issued.certificate)
        return CallSecurity(router_name("conveyor"), lambda: presented)

    def channel(self, who: Principal) -> LeaderChannel:
        """Return a channel with a valid certificate for a principal."""
        return LeaderChannel([self.address], security=self.security(self.issue(who)))

    def dial(self, issued: Issued | None, address: str = "") -> grpc.aio.Channel:
        """Return a plain grpcio TLS channel, with no client certificate if `issued` is None."""
        pair = () if issued is None else (issued.key, issued.certificate)
        override = ("grpc.ssl_target_name_override", "node-1.raft.conveyor")
        return grpc.aio.secure_channel(
            address or self.address,
            grpc.ssl_channel_credentials(self.issuer.pem, *pair),
            options=[override],
        )


async def code_of(call: Any) -> grpc.StatusCode:
    """Return the code with which a call ends."""
    try:
        await call
    except grpc.aio.AioRpcError as error:
        return error.code()
    return grpc.StatusCode.OK


@asynccontextmanager
async def issuing_router(folder: Path) -> AsyncIterator[IssuingRouter]:
    """Run a router that requires mutual TLS, and yield it once it is the leader."""
    router, stopping = IssuingRouter(folder), asyncio.Event()
    running = asyncio.create_task(RouterProcess(router.settings, version="test").run(stopping))
    try:
        async with router.channel(ANN) as channel, asyncio.timeout(60):
            role = ""
            while role != "leader" and not running.done():
                try:
                    status = await channel.call_any(
                        lambda one: RouterAdminStub(one).ClusterStatus, ClusterStatusRequest()
                    )
                    role = status.role
                except ControlError:
                    await asyncio.sleep(0.1)
        yield router
    finally:
        stopping.set()
        await running
