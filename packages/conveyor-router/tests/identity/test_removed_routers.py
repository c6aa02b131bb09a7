"""The access of removed routers, in a cluster that joins by tokens over real TLS."""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from cryptography import x509
from harness.issuing_router import ANN, IssuingRouter, code_of
from harness.obedient_nodes import free_addresses

from conveyor_cli.processes import program, wait_until
from conveyor_config import RouterSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.errors import ControlError, DeniedError, RefusedError
from conveyor_grpc.identity.callers import FOR_KEY
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import admin_pb2, sidecar_pb2
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_raft.config import TlsConfig
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_raft.transport.codec import PROTOCOL_VERSION
from conveyor_raft.wire import admin_pb2 as raft_admin_pb2
from conveyor_raft.wire import backup_pb2, raft_pb2
from conveyor_raft.wire.raft_pb2_grpc import RaftStub
from conveyor_router.node import RouterProcess

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.long,
    pytest.mark.timeout(240),
    pytest.mark.processes,
]
OK, UNAUTHENTICATED = grpc.StatusCode.OK, grpc.StatusCode.UNAUTHENTICATED
RAFT = [
    f"/{service.full_name}/{method.name}"
    for file in (raft_pb2, raft_admin_pb2, backup_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]
FOR_ANN = ((FOR_KEY, ANN.path),)


async def eventually(attempt: Callable[[], Awaitable[Any]], what: str, within_s: int = 60) -> None:
    """Retry until the function returns a true value, ignoring router errors."""

    async def holds() -> bool:
        with suppress(RaftError, ControlError):
            return bool(await attempt())
        return False

    await wait_until(holds, what, timeout_seconds=within_s)


class Routers:
    """A cluster whose first router has the test's CA. The others join with tokens."""

    def __init__(self, folder: Path) -> None:
        self.first = IssuingRouter(folder / "1")
        self.settings = {1: self.first.settings}
        self.running: dict[int, tuple[asyncio.Event, asyncio.Task[None]]] = {}
        self._folder = folder

    def start(self, number: int) -> None:
        stopping = asyncio.Event()
        process = RouterProcess(self.settings[number], version="test")
        self.running[number] = stopping, asyncio.create_task(process.run(stopping))

    async def stop(self, number: int) -> None:
        stopping, task = self.running.pop(number)
        stopping.set()
        await task

    def channel(self, who: Principal) -> LeaderChannel:
        addresses = [self.settings[number].listen_addr for number in self.running]
        return LeaderChannel(addresses, security=self.first.security(self.first.issue(who)))

    def dial(self, caller: int, at: int, *, raft: bool) -> grpc.aio.Channel:
        """Return a channel with a certificate that a router has just issued to itself."""
        issued = self.first.issue(Principal(Role.ROUTER, str(caller)))
        return grpc.aio.secure_channel(
            self.settings[at].raft_addr if raft else self.settings[at].listen_addr,
            grpc.ssl_channel_credentials(self.first.issuer.pem, issued.key, issued.certificate),
            options=[("grpc.ssl_target_name_override", "router.conveyor")],
        )

    def remote(self, number: int) -> RemoteNode:
        """Return a client for a router's Raft port, as `conveyor raft` uses on its machine."""
        own = self.settings[number].data_dir / "identity"
        tls = TlsConfig(
            certificate=own / "certificate.pem", key=own / "key.pem", ca=own / "authorities.pem"
        )
        return RemoteNode(self.settings[number].raft_addr, tls=tls)

    async def status(self, number: int) -> raft_admin_pb2.GetStatusResponse:
        async with self.remote(number) as node:
            return await node.status()

    async def change(self, **change: Any) -> None:
        """Change the membership on the current leader."""

        async def attempt() -> bool:
            for number in self.running:
                with suppress(RaftError):
                    async with self.remote(number) as node:
                        await node.change_membership(**change)
                    return True
            return False

        await eventually(attempt, f"the change {change}")

    async def lead(self, number: int) -> None:
        async def attempt() -> bool:
            leader = (await self.status(number)).leader_id
            if leader and leader != number:
                async with self.remote(leader) as node:
                    await node.transfer_leadership(number)
            return leader == number

        await eventually(attempt, f"router {number} to lead")

    async def token(self) -> JoinToken:
        authority = x509.load_pem_x509_certificate(self.first.issuer.pem)
        token = JoinToken.create(authority, "conveyor", ())
        async with self.channel(ANN) as channel:
            create = IdentityClient(channel).create_token
            await eventually(
                lambda: create(token, "router", namespace="", uses=1, lifetime_s=600), "a token"
            )
        return token.at(tuple(self.settings[one].listen_addr for one in self.running))

    async def join(self, number: int, token: JoinToken | None = None) -> None:
        """Start a router with an empty directory and a token, and wait until it votes."""
        token = token or await self.token()
        shutil.rmtree(self._folder / str(number), ignore_errors=True)
        listen_addr, raft_addr = free_addresses(2)
        self.settings[number] = RouterSettings(
            node_id=number,
            data_dir=self._folder / str(number),
            listen_addr=listen_addr,
            raft_addr=raft_addr,
            join=str(token),
        )
        self.start(number)
        joining = self._folder / str(number) / "identity" / "joining"

        async def votes() -> bool:
            return (await self.status(number)).standing == "voter" and not joining.exists()

        await eventually(votes, f"router {number} to vote")

    async def codes(self, caller: int) -> set[grpc.StatusCode]:
        """Return the status codes that a router's certificate gets on the others' ports."""
        found = set()
        for at in self.running.keys() - {caller}:
            async with self.dial(caller, at, raft=True) as channel:
                ask = channel.unary_unary(next(one for one in RAFT if one.endswith("/GetStatus")))
                found.add(await code_of(ask(b"", timeout=10)))
            async with self.dial(caller, at, raft=False) as channel:
                request = admin_pb2.ClusterStatusRequest(brief=True)
                found.add(
                    await code_of(RouterAdminStub(channel).ClusterStatus(request, timeout=10))
                )
        return found

    async def until_all_say(self, code: grpc.StatusCode, caller: int) -> None:
        async def all_say() -> bool:
            return await self.codes(caller) == {code}

        await eventually(all_say, f"{code} for router {caller}", 20)


@pytest_asyncio.fixture
async def routers(tmp_path: Path) -> AsyncIterator[Routers]:
    """Three voting routers."""
    made = Routers(tmp_path)
    made.start(1)
    try:
        await made.join(2)
        await made.join(3)
        yield made
    finally:
        await asyncio.gather(*map(made.stop, list(made.running)))


async def ended(stream: Any) -> grpc.StatusCode:
    """Return the code with which a stream ends."""
    try:
        while await stream.read() is not grpc.aio.EOF:
            pass
    except grpc.aio.AioRpcError as error:
        return error.code()
    return OK


async def nothing() -> AsyncIterator[bytes]:
    yield b""


async def test_a_removed_router_is_out_on_both_ports(routers: Routers) -> None:
    """Its streams end, all methods are denied and sidecars are told, even after a restart."""
    await routers.stop(3)
    await routers.lead(1)
    assert await routers.codes(3) == {OK}
    cluster_id = (await routers.status(1)).cluster_id
    async with routers.dial(3, 1, raft=True) as raft, routers.dial(3, 2, raft=False) as control:
        messages = RaftStub(raft).Exchange()
        greeting = raft_pb2.Greeting(
            protocol=PROTOCOL_VERSION, cluster_id=bytes.fromhex(cluster_id), sender=3, to=1
        )
        await messages.write(raft_pb2.Packet(greeting=greeting))
        assert (await messages.read()).node_id == 1
        watching = admin_pb2.WatchEventsRequest()
        events = RouterAdminStub(control).WatchEvents(watching, metadata=FOR_ANN)
        await events.read()

        await routers.change(remove=[3])
        async with asyncio.timeout(5):
            assert [await ended(messages), await ended(events)] == [UNAUTHENTICATED] * 2
        for method in RAFT:
            call = raft.stream_stream(method)(nothing(), timeout=30)
            assert await code_of(call.read()) is UNAUTHENTICATED, method

    async with routers.channel(Principal(Role.SIDECAR, "a", "default")) as channel:
        registration = sidecar_pb2.RegisterSidecarRequest(
            sidecar_id="a", boot_id="1", endpoint="10.0.0.9:9091", namespace="default"
        )
        await channel.call(lambda one: SidecarServiceStub(one).RegisterSidecar, registration)
        beat = sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="a", boot_id="1")
        told = await channel.call(lambda one: SidecarServiceStub(one).Heartbeat, beat)
    (revoked,) = told.revoked
    assert revoked.identity == "/raft/node/3"
    assert revoked.issued_before.ToSeconds() > time.time() + 365 * 86_400

    for number in (1, 2):
        await routers.stop(number)
        routers.start(number)
    await routers.until_all_say(UNAUTHENTICATED, 3)
    assert await routers.codes(2) == {OK}


async def test_a_leader_that_removes_itself_is_out_until_it_has_a_token(routers: Routers) -> None:
    """The next leader records the revocation."""
    await routers.lead(3)
    await routers.change(remove=[3])
    await routers.until_all_say(UNAUTHENTICATED, 3)
    await routers.stop(3)
    await routers.join(3)
    await routers.until_all_say(OK, 3)


async def test_who_was_away_follows_a_router_that_was_added_again(routers: Routers) -> None:
    """It has that ID as revoked, and only that router, now the leader, can correct this."""
    await routers.join(4)
    await routers.stop(4)
    await routers.change(remove=[4])
    await routers.until_all_say(UNAUTHENTICATED, 4)
    await routers.lead(1)
    async with routers.remote(3) as node:
        await node.create_backup()  # The next start uses this snapshot.
    await routers.stop(3)

    again = routers.settings[4]
    await routers.change(add=[Member(NodeId(4), again.raft_addr, again.listen_addr)])
    shutil.rmtree(again.data_dir)
    routers.settings[4] = again.model_copy(
        update={
            "join": None,
            "security": routers.first.settings.security,
            "peers": (routers.first.raft_address,),
        }
    )
    routers.start(4)
    await routers.change(promote=[4])
    await routers.lead(4)
    routers.start(3)

    async def follows() -> bool:
        status = await routers.status(3)
        return status.leader_id == 4 and len(status.members) == 4

    await eventually(follows, "router 3 to follow")
    await routers.until_all_say(OK, 4)


async def test_after_a_lost_majority_the_lost_are_revoked_and_others_join(routers: Routers) -> None:
    """They were never removed, so an operator revokes them. A member cannot be revoked."""
    await asyncio.gather(*map(routers.stop, (1, 2, 3)))
    recover = ("raft", "recover", "--yes-i-may-lose-data", str(routers.settings[2].data_dir))
    assert await (await asyncio.create_subprocess_exec(program("conveyor"), *recover)).wait() == 0
    routers.start(2)
    await routers.until_all_say(OK, 1)

    async with routers.channel(Principal(Role.OPERATOR, "bob", "shop")) as channel:
        with pytest.raises(DeniedError, match="no access to router 1"):
            await IdentityClient(channel).revoke("router", "1", namespace="", reason="")
    async with routers.channel(ANN) as channel:
        revoke = IdentityClient(channel).revoke
        with pytest.raises(RefusedError, match="members --remove 2"):
            await revoke("router", "2", namespace="", reason="")
        for lost in "13":
            await revoke("router", lost, namespace="", reason="lost", force=True)
    await routers.until_all_say(UNAUTHENTICATED, 3)
    for number in (3, 4):
        await routers.join(number)
    await routers.until_all_say(UNAUTHENTICATED, 1)


async def test_a_router_joins_though_another_new_one_does_not_answer_yet(
    routers: Routers, caplog: pytest.LogCaptureFixture
) -> None:
    """When two start at once, the token's use cannot be recorded until the other responds."""
    caplog.set_level(logging.INFO, "conveyor_router.identity")
    token = await routers.token()
    await routers.change(add=[Member(NodeId(9), *free_addresses(2))])
    async with asyncio.TaskGroup() as group:
        group.create_task(routers.join(4, token))
        await wait_until(lambda: "waiting for a certificate" in caplog.text, "it to be put off")
        await routers.change(remove=[9])
