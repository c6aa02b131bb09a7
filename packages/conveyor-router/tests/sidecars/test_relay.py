"""A sidecar may call any router, and gets the same response as from the leader."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio

from conveyor_grpc import errors
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_raft.testing.certificates import Authority
from conveyor_router.sidecars.registrations import Registrations
from conveyor_router.sidecars.relay import Relay
from conveyor_router.sidecars.sidecar_service import SidecarServicer
from conveyor_router.testing import InProcessRouter, router_cluster

AUTHORITY = Authority()


def registration(sidecar: str, boot: str = "boot-1", **fields: Any) -> wire.RegisterSidecarRequest:
    return wire.RegisterSidecarRequest(
        sidecar_id=sidecar, boot_id=boot, endpoint=f"{sidecar}:9091", **fields
    )


def heartbeat(sidecar: str, boot: str = "boot-1") -> wire.SidecarHeartbeatRequest:
    return wire.SidecarHeartbeatRequest(sidecar_id=sidecar, boot_id=boot)


@pytest_asyncio.fixture
async def steady(three: Any) -> AsyncIterator[Any]:
    """Three routers whose leader stays stable even if this process is busy."""
    for router in three.routers:
        await router.node.reconfigure(
            election_timeout_min_ms=10_000, election_timeout_max_ms=20_000
        )
    yield three
    for router in three.routers:  # Stopping takes as long as an election.
        await router.node.reconfigure(election_timeout_min_ms=100, election_timeout_max_ms=200)


@pytest_asyncio.fixture
async def follower(steady: Any) -> AsyncIterator[SidecarServiceStub]:
    """Return a follower's service, without a client that follows redirects."""
    async with grpc.aio.insecure_channel(steady.routers[1].address) as channel:
        yield SidecarServiceStub(channel)


def calls(router: InProcessRouter, method: str) -> int:
    return sum(
        [count for (name, _), count in router.server.statistics.calls.items() if name == method]
    )


@pytest.mark.asyncio
async def test_a_follower_passes_on_many_requests_in_few(steady: Any, follower: Any) -> None:
    """Each request gets the leader's response, and renews its sidecar's lease."""
    names = [f"s-{number}" for number in range(60)]
    answers = await asyncio.gather(*[follower.RegisterSidecar(registration(one)) for one in names])
    assert {answer.cluster_id for answer in answers} == {steady.leader.node.cluster_id}
    assert set((await steady.leader.state()).sidecars) == set(names)
    heard = await asyncio.gather(*[follower.Heartbeat(heartbeat(one)) for one in names])
    assert not [command for answer in heard for command in answer.commands]
    assert all(steady.leader.plane.heard_ms(sidecar_id=one) for one in names)
    assert calls(steady.leader, "RegisterSidecar") == calls(steady.leader, "Heartbeat") == 0
    assert (
        0
        < calls(steady.leader, "RelayRegistrations") + calls(steady.leader, "RelayHeartbeats")
        < 20
    )


@pytest.mark.asyncio
async def test_a_client_needs_one_connection(steady: Any) -> None:
    """The client calls the router that it was given, and is not redirected."""
    await steady.register("a", ("source", "in"))
    await steady.sidecars.heartbeat(heartbeat("a"))
    assert steady.channel.leader == steady.routers[1].address
    await steady.admin.apply([steady.pipeline()])  # Only the leader serves this.
    assert steady.channel.leader == steady.leader.address


@pytest.mark.asyncio
async def test_nobody_takes_the_place_of_another(follower: Any) -> None:
    """A replaced boot is rejected without affecting the rest of its batch."""
    await follower.RegisterSidecar(registration("a", "old"))
    await follower.RegisterSidecar(registration("a", "new"))
    fine, refused = await asyncio.gather(
        follower.RegisterSidecar(registration("b")),
        follower.RegisterSidecar(registration("a", "old")),
        return_exceptions=True,
    )
    assert fine.revision
    assert isinstance(errors.from_rpc_error(refused, ""), errors.FencedError)
    answer = await follower.Heartbeat(heartbeat("a", "old"))
    assert "another boot" in answer.commands[0].re_register.reason


@pytest.mark.asyncio
async def test_nobody_waits_for_the_last_of_a_message(
    steady: Any, follower: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Finished requests are answered. The others are resent and keep their place."""
    monkeypatch.setattr("conveyor_router.sidecars.sidecar_service.RELAYED_MAX_S", 0.2)
    release, register = asyncio.Event(), Registrations.register

    async def slow(self: Any, request: Any) -> Any:
        if request.sidecar_id == "slow":
            await release.wait()
        return await register(self, request)

    monkeypatch.setattr(Registrations, "register", slow)
    late = asyncio.ensure_future(follower.RegisterSidecar(registration("slow")).code())
    assert (await follower.RegisterSidecar(registration("quick"))).revision
    assert not late.done()
    release.set()
    assert await late is grpc.StatusCode.OK


@pytest.mark.asyncio
async def test_requests_wait_for_the_next_leader(steady: Any, follower: Any) -> None:
    """During a change of leader, sidecars notice only a delayed response."""
    await follower.RegisterSidecar(registration("a"))
    moving = asyncio.create_task(
        steady.leader.node.transfer_leadership(steady.routers[2].node.node_id)
    )

    async def ask(number: int) -> Any:
        await asyncio.sleep(number * 0.01)
        return await follower.RegisterSidecar(registration(f"s-{number}"), timeout=10)

    asked = asyncio.gather(*map(ask, range(30)))
    await moving
    await asyncio.sleep(0.2)
    await steady.routers[2].plane.begin_leading()
    assert all(answer.revision for answer in await asked)
    assert len((await steady.routers[2].state()).sidecars) == 31
    assert calls(steady.routers[2], "RelayRegistrations")


@pytest.mark.asyncio
async def test_a_router_that_comes_to_lead_answers_itself(steady: Any, follower: Any) -> None:
    moved = await steady.leader.node.transfer_leadership(steady.routers[1].node.node_id)
    assert moved == steady.routers[1].node.node_id
    asking = asyncio.gather(*[follower.RegisterSidecar(registration(one)) for one in "ab"])
    await asyncio.sleep(0.1)
    assert not asking.done()
    await steady.routers[1].plane.begin_leading()
    assert len(await asking) == 2


@pytest.mark.long
@pytest.mark.asyncio
async def test_without_a_leader_sidecars_are_sent_away_after_a_moment(three: Any) -> None:
    """The sidecars of a partitioned router can then find the others."""
    for router in (three.routers[0], three.routers[2]):
        await router.server.stop(0)
        await router.node.shutdown(transfer=False)
    async with grpc.aio.insecure_channel(three.routers[1].address) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await SidecarServiceStub(channel).Heartbeat(heartbeat("a"), timeout=10)
    assert isinstance(errors.from_rpc_error(refused.value, ""), errors.NotLeaderError)


@pytest.mark.asyncio
async def test_a_leader_of_an_older_release_is_asked_by_the_sidecars_themselves(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That leader lacks the relay method, so the client follows a redirect."""

    async def unknown(_: Any, request: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "Method not found!")

    monkeypatch.setattr(SidecarServicer, "RelayRegistrations", unknown)
    async with router_cluster(3) as routers, LeaderChannel([routers[1].address]) as channel:
        for name in "ab":
            await SidecarClient(channel).register_sidecar(registration(name))
        assert channel.leader == routers[0].address
        assert calls(routers[0], "RegisterSidecar") == 2


@pytest.mark.asyncio
async def test_a_follower_of_an_older_release_sends_sidecars_to_the_leader(
    steady: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That follower redirects, and the client stays with the leader."""

    async def refuse(relay: Any, request: Any, context: Any) -> None:
        raise relay._plane.not_leader()

    monkeypatch.setattr(Relay, "ask", refuse)
    await steady.register("a")
    await steady.sidecars.heartbeat(heartbeat("a"))
    assert steady.channel.leader == steady.leader.address
    assert calls(steady.routers[1], "Heartbeat") == 0
