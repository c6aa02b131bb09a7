"""Barriers between nodes, over key-value slots and over gRPC on loopback."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext

import pytest

from control_harness.swallowing_proxy import SwallowingProxy
from conveyor_control.barrier.coordinator import BarrierCoordinator, BarrierLimits
from conveyor_control.barrier.grpc_calls import GrpcBarrierLink
from conveyor_control.barrier.messages import (
    ACK_KEY,
    ANNOUNCEMENT_KEY,
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    Reached,
    TimedOut,
)
from conveyor_control.core.barrier_rounds import Refusal
from conveyor_control.errors import BarrierRefused, Fenced, StoreUnavailable, UnreadableObject
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.kv.raft_kv import RaftKv
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.peer_channels import ADDRESS_KEY, PeerChannels
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.tls import ClusterTls
from conveyor_control.watch import Watch
from conveyor_raft.testing.certificates import Authority

pytestmark = pytest.mark.asyncio

ANN, BEN, CAT, DAN = map(NodeId, (1, 2, 3, 4))


def said(epoch: int, phase: Phase = Phase.Prepare, term: int = 0) -> BarrierAnnouncement:
    return BarrierAnnouncement(epoch, 42, phase, term=term)


# slots only


class Slots:
    """Nodes that share only a store."""

    def __init__(self) -> None:
        self.store = FaultyStore(MemoryStore())

    def node(self, node: NodeId) -> BarrierCoordinator:
        return BarrierCoordinator(RaftKv(self.store, node), limits=BarrierLimits(poll=0.005))


async def test_what_a_leader_announces_is_observed_as_often_as_one_looks() -> None:
    slots = Slots()
    leader, follower = slots.node(ANN), slots.node(BEN)
    assert await follower.observe(ANN) is None
    await leader.announce(said(5))
    assert await follower.observe(ANN) == await follower.observe(ANN) == said(5)
    assert follower.announcement_watch() is None
    assert await follower.max_announced() == (5, 42)


async def test_overlapping_rounds_are_all_seen_and_all_answered() -> None:
    slots = Slots()
    leader, follower = slots.node(ANN), slots.node(BEN)
    for epoch in (5, 6):
        await leader.announce(said(epoch))
    await leader.announce(said(5, Phase.Aligned))
    assert await follower.observe(ANN) == said(6)
    assert follower.rounds_watch().value == (said(6), said(5, Phase.Aligned))
    for epoch in (5, 6):
        await follower.ack(BarrierAck(epoch, True))
    for epoch in (6, 5):
        assert isinstance(await leader.wait_for_quorum(epoch, [BEN], 1), Reached)


@pytest.mark.virtual_time
async def test_a_quorum_over_slots() -> None:
    slots = Slots()
    leader = slots.node(ANN)
    await leader.announce(said(10))
    assert await leader.wait_for_quorum(10, [], 1) == Reached(())
    await slots.node(BEN).ack(BarrierAck(10, True, local_watermark_ms=70))
    await slots.node(CAT).ack(BarrierAck(9, True))
    assert await leader.wait_for_quorum(10, [BEN, CAT], 0.02) == TimedOut((BEN,), (CAT,))
    await slots.node(DAN).ack(BarrierAck(10, True))
    await slots.node(CAT).ack(BarrierAck(10, True, local_watermark_ms=100))
    assert await leader.wait_for_quorum(10, [BEN, CAT], 1) == Reached((BEN, CAT), 70)
    assert leader.refusals.counts[Refusal.STRANGER] == 1


@pytest.mark.virtual_time
async def test_a_refusal_over_slots_ends_the_round_at_once() -> None:
    slots = Slots()
    leader = slots.node(ANN)
    await leader.announce(said(10))
    await slots.node(BEN).ack(BarrierAck(10, False, "disk full"))
    async with asyncio.timeout(30):
        outcome = await leader.wait_for_quorum(10, [BEN, CAT], 60)
    assert outcome == Failed(((BEN, "disk full"),))


@pytest.mark.virtual_time
async def test_a_damaged_slot_is_told_unless_something_else_has_come() -> None:
    kv = InMemoryKv(BEN)
    follower = BarrierCoordinator(kv)
    kv.seed(ANN, ANNOUNCEMENT_KEY, "{")
    with pytest.raises(UnreadableObject, match="control:barrier of node 1"):
        await follower.observe(ANN)
    await follower.hear(ANN, said(5))
    assert await follower.observe(ANN) == said(5)
    assert follower.refusals.counts[Refusal.UNREADABLE] == 2
    kv.seed(CAT, ACK_KEY, "[]")
    assert await follower.wait_for_quorum(5, [CAT], 0.01) == TimedOut((), (CAT,))


async def test_a_slot_that_cannot_be_written_is_told_where_it_is_the_only_way() -> None:
    slots = Slots()
    slots.store.writes_fail = True
    with pytest.raises(StoreUnavailable):
        await slots.node(ANN).announce(said(1))


async def test_of_a_call_and_a_slot_the_newer_one_counts() -> None:
    kv = InMemoryKv(BEN)
    follower = BarrierCoordinator(kv)
    await follower.hear(ANN, said(5, Phase.Abort))
    for epoch, newest in ((5, said(5, Phase.Abort)), (6, said(6))):
        await BarrierCoordinator(leader := InMemoryKv(ANN)).announce(said(epoch))
        kv.seed(ANN, ANNOUNCEMENT_KEY, await leader.read_from(ANN, ANNOUNCEMENT_KEY) or "")
        assert await follower.observe(ANN) == newest


# gRPC


class Node:
    """A node with a loopback server that responds to a Prepare with the result of `capture`."""

    def __init__(self, cluster: Cluster, node: NodeId) -> None:
        self.kv = RaftKv(cluster.store, node)
        self.members = Watch([NodeInfo(other) for other in cluster.ids if other != node])
        self.barriers = BarrierCoordinator(self.kv, limits=BarrierLimits(2, 30, 0.01, 0.02))
        self.barriers.set_leader_election(node, self.members)
        self.captured: list[int] = []
        self.capture: Callable[[BarrierAnnouncement], Awaitable[BarrierAck | None]] = self._capture

    async def _capture(self, prepare: BarrierAnnouncement) -> BarrierAck | None:
        return BarrierAck.to(prepare, local_watermark_ms=100)

    async def follow(self) -> None:
        heard = self.barriers.announcement_watch()
        assert heard is not None
        async for newest in heard.values():
            if newest and newest.phase is Phase.Prepare:
                self.captured.append(newest.epoch)
                ack = await self.capture(newest)
                if ack is not None:
                    await self.barriers.ack(ack)


class Cluster:
    """Three nodes. Tests may add `DAN`, a member without a server."""

    def __init__(self) -> None:
        self.store = FaultyStore(MemoryStore())
        self.ids = (ANN, BEN, CAT)
        self.nodes = {node: Node(self, node) for node in self.ids}
        self.leader = self.nodes[ANN].barriers


@asynccontextmanager
async def running() -> AsyncIterator[Cluster]:
    cluster = Cluster()
    tasks = []
    try:
        for number, node in cluster.nodes.items():
            await node.barriers.start_server("127.0.0.1:0")
            while await node.kv.read_from(number, ADDRESS_KEY) is None:
                await asyncio.sleep(0.001)
            if number != ANN:
                tasks.append(asyncio.ensure_future(node.follow()))
        yield cluster
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(node.barriers.close() for node in cluster.nodes.values()))


async def test_a_whole_round_over_calls() -> None:
    async with running() as cluster:
        assert await cluster.leader.announce(said(5)) == ()
        outcome = await cluster.leader.wait_for_quorum(5, [BEN, CAT], 5)
        assert outcome == Reached((BEN, CAT), 100)
        for phase in (Phase.Aligned, Phase.Commit):
            told = BarrierAnnouncement(5, 42, phase, min_watermark_ms=100)
            assert await cluster.leader.announce(told) == ()
            for node in (BEN, CAT):
                heard = cluster.nodes[node].barriers.announcement_watch()
                assert heard is not None
                assert heard.value == told


async def test_prepare_is_pushed_however_slow_the_slots_are() -> None:
    async with running() as cluster:
        slow = InMemoryKv(ANN)
        for node, address in await cluster.nodes[ANN].kv.scan(ADDRESS_KEY):
            slow.seed(node, ADDRESS_KEY, address)
        slow.write = slow.scan = lambda *_: asyncio.sleep(60)  # type: ignore[assignment, method-assign, return-value]
        leader = BarrierCoordinator(slow)
        leader.set_leader_election(ANN, cluster.nodes[ANN].members)
        channels = PeerChannels()
        leader.connect(GrpcBarrierLink(ANN, slow, channels))
        async with asyncio.timeout(30):
            await leader.announce(said(1))
            while not all(cluster.nodes[node].captured for node in (BEN, CAT)):
                await asyncio.sleep(0.001)
            assert isinstance(await leader.wait_for_quorum(1, [BEN, CAT], 5), Reached)
        await leader.close()
        await channels.close()


async def test_a_refusal_over_calls_ends_the_round_at_once_with_all_that_refuse() -> None:
    async with running() as cluster:

        async def full(prepare: BarrierAnnouncement) -> BarrierAck:
            return BarrierAck.to(prepare, "disk full")

        cluster.nodes[BEN].capture = cluster.nodes[CAT].capture = full
        cluster.ids += (DAN,)
        cluster.nodes[ANN].members.publish([NodeInfo(node) for node in (BEN, CAT, DAN)])
        await cluster.leader.announce(said(5))
        async with asyncio.timeout(30):
            outcome = await cluster.leader.wait_for_quorum(5, [BEN, CAT, DAN], 60)
        assert outcome == Failed(((BEN, "disk full"), (CAT, "disk full")))


async def test_who_has_accepted_can_still_refuse_while_others_are_awaited() -> None:
    async with running() as cluster:
        cluster.nodes[CAT].capture = lambda _: asyncio.sleep(0)
        await cluster.leader.announce(said(5))
        assert await cluster.leader.wait_for_quorum(5, [BEN], 5) == Reached((BEN,), 100)
        waiting = asyncio.ensure_future(cluster.leader.wait_for_quorum(5, [BEN, CAT], 60))
        await cluster.nodes[BEN].barriers.ack(BarrierAck(5, False, "vnode 9 has no state"))
        async with asyncio.timeout(30):
            assert await waiting == Failed(((BEN, "vnode 9 has no state"),))


async def test_who_leaves_ends_the_round_at_once() -> None:
    async with running() as cluster:
        cluster.nodes[CAT].capture = lambda _: asyncio.sleep(0)
        await cluster.leader.announce(said(5))
        waiting = asyncio.ensure_future(cluster.leader.wait_for_quorum(5, [BEN, CAT], 60))
        while not cluster.nodes[CAT].captured:
            await asyncio.sleep(0.001)
        states = {BEN: NodeState.DRAINING, CAT: NodeState.SUSPECTED}
        cluster.nodes[ANN].members.publish([NodeInfo(n, state=s) for n, s in states.items()])
        async with asyncio.timeout(30):
            outcome = await waiting
            assert isinstance(outcome, TimedOut)
            assert CAT in outcome.missing


async def test_the_same_prepare_is_captured_once_and_answered_alike() -> None:
    """Concurrent and repeated Prepare calls cause one capture and get the same response."""
    async with running() as cluster:
        channels = PeerChannels()
        link = GrpcBarrierLink(ANN, cluster.nodes[ANN].kv, channels)
        first = await asyncio.gather(*(link.prepare(BEN, said(5), 5) for _ in range(2)))
        again = await link.prepare(BEN, said(5), 5)
        assert {*first, again} == {BarrierAck(5, True, None, 100)}
        assert cluster.nodes[BEN].captured == [5]
        await link.announce(BEN, said(6, Phase.Abort), 5)
        assert (await link.prepare(BEN, said(6), 5)).error == "epoch 6 is over"
        assert cluster.nodes[BEN].captured == [5]
        await channels.close()


async def test_an_impostor_is_refused_and_the_round_goes_on() -> None:
    async with running() as cluster:
        channels = PeerChannels()
        go_on = asyncio.Event()

        async def slow(prepare: BarrierAnnouncement) -> BarrierAck:
            await go_on.wait()
            return BarrierAck.to(prepare)

        cluster.nodes[BEN].capture = slow
        await cluster.leader.announce(said(5))
        for impostor, refusal in ((DAN, BarrierRefused), (CAT, Fenced)):
            link = GrpcBarrierLink(impostor, cluster.nodes[CAT].kv, channels)
            with pytest.raises(refusal, match=f"node {impostor}|not {impostor}"):
                await link.prepare(BEN, said(5), 1)
        go_on.set()
        assert isinstance(await cluster.leader.wait_for_quorum(5, [BEN], 5), Reached)
        counts = cluster.nodes[BEN].barriers.refusals.counts
        assert counts == {Refusal.STRANGER: 1, Refusal.OTHER_LEADER: 1}
        await channels.close()


async def test_a_node_speaks_for_itself_only() -> None:
    """The certificate of node 3 does not allow it to announce as the leader, node 1."""
    authority, kv = Authority(), InMemoryKv(BEN)

    def identity(node: NodeId) -> ClusterTls:
        issued = authority.issue_node(node)
        return ClusterTls.from_pem(issued.certificate, issued.key, authority.pem, "conveyor")

    follower = BarrierCoordinator(kv, tls=identity(BEN))
    follower.set_leader_election(BEN, Watch([NodeInfo(ANN), NodeInfo(CAT)]))
    kv.seed(BEN, ADDRESS_KEY, await follower.start_server("127.0.0.1:0"))
    for node, refusal in ((ANN, None), (CAT, "its certificate belongs to node 3")):
        channels = PeerChannels(identity(node))
        link = GrpcBarrierLink(ANN, kv, channels)
        with nullcontext() if refusal is None else pytest.raises(BarrierRefused, match=refusal):
            await link.announce(BEN, said(node, Phase.Aligned), 5)
        await channels.close()
    assert follower.rounds_watch().value == (said(ANN, Phase.Aligned),)
    await follower.close()


async def test_a_deposed_leader_is_told_so() -> None:
    async with running() as cluster:
        new = cluster.nodes[BEN].barriers
        await cluster.leader.announce(said(5, term=1))
        await cluster.nodes[CAT].barriers.hear(BEN, said(6, term=2))
        assert isinstance(await cluster.leader.wait_for_quorum(5, [CAT], 5), Failed | Reached)
        with pytest.raises(Fenced, match="node 2 is the leader in term 2"):
            await cluster.leader.announce(said(7, Phase.Commit, term=1))
        assert await new.announce(said(8, Phase.Aligned, term=2)) == ()
        with pytest.raises(Fenced):
            await cluster.leader.announce(said(9, term=1))


async def test_a_term_that_nobody_was_granted_is_refused() -> None:
    follower = BarrierCoordinator(InMemoryKv(BEN))
    asked: list[int] = []

    async def holder(term: int) -> NodeId | None:
        asked.append(term)
        return ANN if term == 3 else None

    follower.set_leader_election(BEN, Watch([NodeInfo(ANN), NodeInfo(CAT)]), holder)
    with pytest.raises(Fenced, match="the leader of term 999 is unknown"):
        await follower.hear(CAT, said(5, term=999))
    for epoch in (1, 2, 3):
        await follower.hear(ANN, said(epoch, term=3))
    assert asked == [999, 3]


async def test_a_node_that_swallows_packets_costs_its_own_limit() -> None:
    connections: list[asyncio.StreamWriter] = []
    hole = await asyncio.start_server(lambda _, writer: connections.append(writer), "127.0.0.1", 0)
    port = hole.sockets[0].getsockname()[1]
    async with running() as cluster:
        await RaftKv(cluster.store, DAN).write(ADDRESS_KEY, f"127.0.0.1:{port}")
        cluster.nodes[ANN].members.publish([NodeInfo(node) for node in (BEN, CAT, DAN)])
        assert await cluster.leader.announce(said(5, Phase.Commit)) == (DAN,)
        for node in (BEN, CAT):
            assert cluster.nodes[node].barriers.rounds_watch().value == (said(5, Phase.Commit),)
    assert connections
    hole.close()
    for connection in connections:
        connection.close()
        await connection.wait_closed()


@pytest.mark.long
async def test_after_a_call_in_vain_the_next_one_connects_anew(
    swallowing_proxy: SwallowingProxy,
) -> None:
    async with running() as cluster:
        kv = RaftKv(cluster.store, BEN)
        address = await kv.read_from(BEN, ADDRESS_KEY)
        await kv.write(ADDRESS_KEY, await swallowing_proxy.lead_to(str(address)))
        assert await cluster.leader.announce(said(5, Phase.Commit)) == ()
        swallowing_proxy.swallow()
        assert await cluster.leader.announce(said(6, Phase.Commit)) == (BEN,)
        assert await cluster.leader.announce(said(7, Phase.Commit)) == ()


async def test_a_server_needs_a_name_and_an_address() -> None:
    nameless = BarrierCoordinator(InMemoryKv(ANN))
    with pytest.raises(ValueError, match="call set_leader_election before start_server"):
        await nameless.start_server("127.0.0.1:0")
    nameless.set_leader_election(ANN, Watch([]))
    with pytest.raises(ValueError, match="must be host:port"):
        await nameless.start_server("127.0.0.1")
    await nameless.start_server("127.0.0.1:0")
    with pytest.raises(ValueError, match="is already running"):
        await nameless.start_server("127.0.0.1:0")
    await nameless.close()
