"""A store accessed through other nodes, which may die, stall or lose responses."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from conveyor_control.cluster_server import ClusterServer
from conveyor_control.errors import NotTheLeader, StoreUnavailable, UnknownOutcome
from conveyor_control.peer_channels import PeerChannels
from conveyor_control.store.memory import MemoryStore
from conveyor_control.store.raft import RaftStore
from conveyor_control.store.remote import RemoteStore
from conveyor_control.store.remote_service import RemoteStoreService
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.tls import ClusterTls
from conveyor_raft import KeyValueStateMachine
from conveyor_raft.testing.certificates import Authority
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.transport.memory import MemoryNetwork

pytestmark = pytest.mark.asyncio


class Nodes:
    """Two nodes that serve the same objects, each with its own faults."""

    def __init__(self, tls: ClusterTls | None = None) -> None:
        objects = MemoryStore()
        self.stores = {1: FaultyStore(objects), 2: FaultyStore(objects)}
        self.tls = tls
        self.servers: dict[int, ClusterServer] = {}
        self.addresses: dict[int, str] = {}

    async def start(self, node: int, address: str = "127.0.0.1:0") -> None:
        service = RemoteStoreService(self.stores[node], self.tls)
        self.servers[node] = ClusterServer(service.add_to, tls=self.tls)
        self.addresses[node] = await self.servers[node].start(address)

    async def stop(self) -> None:
        for server in self.servers.values():
            await server.stop(0)


@pytest_asyncio.fixture
async def nodes() -> AsyncIterator[Nodes]:
    nodes = Nodes()
    await nodes.start(1)
    await nodes.start(2)
    yield nodes
    await nodes.stop()


async def test_no_write_is_lost_or_done_twice_when_the_leader_dies_under_it() -> None:
    network = MemoryNetwork()
    rhythm = {"heartbeat_interval_ms": 20, "election_timeout_min_ms": 100}
    cluster = memory_cluster(
        3, KeyValueStateMachine, network=network, **rhythm, election_timeout_max_ms=200
    )
    outcomes: dict[str, bool | type[Exception]] = {}
    half = asyncio.Event()

    async def write(store: RemoteStore, writer: int) -> None:
        for number in range(40):
            key = f"{writer}/{number:02}"
            try:
                outcomes[key] = await store.create(key, b"%d" % writer)
            except (UnknownOutcome, StoreUnavailable) as error:
                outcomes[key] = type(error)
            if len(outcomes) > 80:
                half.set()

    async with cluster as group, AsyncExitStack() as stack:
        leader = await wait_for_leader(group)
        servers, addresses = {}, {}
        for node in group:
            servers[node] = ClusterServer(RemoteStoreService(RaftStore(node, timeout=2)).add_to)
            addresses[node.node_id] = await servers[node].start("127.0.0.1:0")
            stack.push_async_callback(servers[node].stop, 0)
        store = await stack.enter_async_context(RemoteStore(addresses, timeout=20))
        writers = [asyncio.create_task(write(store, writer)) for writer in range(4)]
        await half.wait()
        network.cut_off(leader.address)
        await servers[leader].stop(0)
        await asyncio.gather(*writers)
        there = set(await store.list(""))
        assert await store.create("after", b"")
        await asyncio.gather(*(node.shutdown(transfer=False) for node in group))
    assert False not in outcomes.values(), "a write was repeated, and found itself"
    assert {key for key, outcome in outcomes.items() if outcome is True} <= there
    assert not {key for key, outcome in outcomes.items() if outcome is StoreUnavailable} & there
    assert list(outcomes.values()).count(True) >= 150


async def test_a_write_whose_answer_is_lost_is_not_sent_again(nodes: Nodes) -> None:
    async with RemoteStore(nodes.addresses) as store:
        nodes.stores[1].answers_lost = 1
        with pytest.raises(UnknownOutcome, match="node 1 at"):
            await store.create("a", b"mine")
        assert [one.calls for one in nodes.stores.values()] == [1, 0]
        assert await store.read("a") == b"mine"


async def test_a_write_or_delete_under_which_the_node_dies_is_not_sent_again(nodes: Nodes) -> None:
    reached = asyncio.Event()

    async def hang(_: str, __: str) -> None:
        reached.set()
        await asyncio.Event().wait()

    async with RemoteStore(nodes.addresses) as store:
        for call, error in (
            (store.create("a", b""), UnknownOutcome),
            (store.delete(["a"]), StoreUnavailable),
        ):
            for one in nodes.stores.values():
                one.before, one.calls = hang, 0
            reached.clear()
            asked = asyncio.ensure_future(call)
            await reached.wait()
            (node,) = (node for node, one in nodes.stores.items() if one.calls)
            await nodes.servers[node].stop(0)
            with pytest.raises(error):
                await asked
            assert sum(one.calls for one in nodes.stores.values()) == 1
            await nodes.start(node, nodes.addresses[node])


async def test_what_surely_changed_nothing_is_tried_elsewhere(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def end_retries(_: str, __: str) -> None:
        """Leave no time for another attempt after the second node has been asked twice."""
        if nodes.stores[2].calls >= 2:
            monkeypatch.setattr("conveyor_control.store.remote._PAUSE_SECONDS", 60)

    nodes.stores[1].writes_fail = nodes.stores[1].reads_fail = True
    async with RemoteStore({9: "127.0.0.1:1", **nodes.addresses}) as store:
        assert await store.create("a", b"x")
        assert await store.read("a") == b"x"
    async with RemoteStore(nodes.addresses, timeout=30) as store:
        nodes.stores[2].writes_fail, nodes.stores[2].calls = True, 0
        nodes.stores[2].before = end_retries
        with pytest.raises(StoreUnavailable, match="refuses to create"):
            await store.create("b", b"x")
        nodes.stores[1].calls = nodes.stores[2].calls = 0
        with pytest.raises(StoreUnavailable, match="may not have been deleted"):
            await store.delete(["a"])
        assert nodes.stores[1].calls + nodes.stores[2].calls == 1


async def test_a_node_that_takes_long_is_not_waited_for(nodes: Nodes) -> None:
    async def hang(_: str, __: str) -> None:
        await asyncio.Event().wait()

    for one in nodes.stores.values():
        one.before = hang
    async with RemoteStore(nodes.addresses, timeout=0.3) as store:
        with pytest.raises(UnknownOutcome):
            await store.create("a", b"")
        for call in (store.read("a"), store.list("a")):
            with pytest.raises(StoreUnavailable):
                await call


async def test_nobody_is_there() -> None:
    for addresses in ({}, {1: "127.0.0.1:1"}):
        async with RemoteStore(addresses, timeout=0.2) as store:
            with pytest.raises(StoreUnavailable):
                await store.create("a", b"")


async def test_an_object_that_the_group_cannot_carry_is_refused() -> None:
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        server = ClusterServer(RemoteStoreService(RaftStore(node)).add_to)
        async with RemoteStore({1: await server.start("127.0.0.1:0")}) as store:
            with pytest.raises(ValueError, match="max_payload_bytes"):
                await store.create("a", b"x" * 2_000_000)
        await server.stop(0)


async def test_a_leader_is_found_at_the_address_that_it_has_told_the_group(nodes: Nodes) -> None:
    async def refuse(_: str, __: str) -> None:
        raise NotTheLeader("node 2 leads", 2, nodes.addresses[2])

    nodes.stores[1].before = refuse
    async with RemoteStore({1: nodes.addresses[1]}) as store:
        assert await store.create("a", b"")
        await store.delete(["a"])
    assert [one.calls for one in nodes.stores.values()] == [1, 2]


async def test_who_watches_is_told_also_when_the_node_dies(nodes: Nodes) -> None:
    async with RemoteStore(nodes.addresses) as store:
        event = store.watch("a/")
        assert await store.read("a/1") is None
        await nodes.stores[2].create("a/1", b"")
        await asyncio.wait_for(event.wait(), 10)
        event.clear()
        await nodes.servers[1].stop(0)
        # The watcher is woken because it may have missed a change.
        await asyncio.wait_for(event.wait(), 10)
        event.clear()
        await nodes.stores[1].create("a/2", b"")
        await asyncio.wait_for(event.wait(), 10)
        tasks = len(asyncio.all_tasks())
        del event
        gc.collect()
        async with asyncio.timeout(10):
            while len(asyncio.all_tasks()) >= tasks:
                await asyncio.sleep(0.01)


async def test_only_nodes_of_the_cluster_are_served() -> None:
    authority, stranger = Authority(), Authority()

    def identity(node: int, issuer: Authority) -> ClusterTls:
        issued = issuer.issue_node(node)
        return ClusterTls.from_pem(issued.certificate, issued.key, issuer.pem, "conveyor")

    nodes = Nodes(identity(1, authority))
    await nodes.start(1)
    for issuer, welcome in ((authority, True), (stranger, False)):
        channels = PeerChannels(identity(5, issuer))
        async with RemoteStore(nodes.addresses, channels, timeout=5 if welcome else 0.5) as store:
            if welcome:
                assert await store.create("a", b"")
            else:
                with pytest.raises(StoreUnavailable):
                    await store.create("b", b"")
        await channels.close()
    assert await nodes.stores[1].list("") == ["a"]
    await nodes.stop()
