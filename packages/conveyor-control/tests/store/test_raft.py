"""A Raft-backed store under partitions and leader changes, and used from followers."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.raft import RaftStore
from conveyor_raft import KeyValueCommand, KeyValueResult, KeyValueState, KeyValueStateMachine
from conveyor_raft.node import RaftNode
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.transport.memory import MemoryNetwork

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual_time]

Node = RaftNode[KeyValueCommand, KeyValueResult, KeyValueState]


class Group:
    """Three nodes and a store on each."""

    def __init__(self, network: MemoryNetwork, nodes: list[Node], leader: Node) -> None:
        self.network, self.nodes, self.leader = network, nodes, leader
        self.followers = [node for node in nodes if node is not leader]

    def store(self, node: Node, timeout: float = 5.0) -> RaftStore:
        """Return a node's store, which forwards to the leader's."""
        there = {other.node_id: RaftStore(other, timeout=timeout) for other in self.nodes}
        return RaftStore(node, leader_store=lambda one: there[one.node_id], timeout=timeout)


@pytest_asyncio.fixture
async def group() -> AsyncIterator[Group]:
    network = MemoryNetwork()
    rhythm = {"heartbeat_interval_ms": 20, "election_timeout_min_ms": 100}
    cluster = memory_cluster(
        3, KeyValueStateMachine, network=network, **rhythm, election_timeout_max_ms=200
    )
    async with cluster as nodes:
        yield Group(network, nodes, await wait_for_leader(nodes))
        await asyncio.gather(*(node.shutdown(transfer=False) for node in nodes))


async def test_what_one_node_has_written_every_node_reads_at_once(group: Group) -> None:
    stores = [group.store(node) for node in group.nodes]
    for number, writer in enumerate(stores * 3):
        assert await writer.create(f"a/{number:02}", b"%d" % number)
        for reader in stores:
            assert await reader.read(f"a/{number:02}") == b"%d" % number
            assert len(await reader.list("a/")) == number + 1


async def test_a_follower_without_a_way_to_the_leader_says_who_that_is(group: Group) -> None:
    store = RaftStore(group.followers[0])
    with pytest.raises(StoreUnavailable, match=f"client:{group.leader.node_id}"):
        await store.create("a", b"")
    with pytest.raises(StoreUnavailable, match=f"client:{group.leader.node_id}"):
        await store.delete(["a"])
    assert await store.read("a") is None


async def test_a_leader_that_was_cut_off_knows_nothing_and_claims_nothing(group: Group) -> None:
    """A partitioned leader reports a write's outcome as unknown, because it may still commit."""
    old = group.store(group.leader, timeout=0.5)
    await old.create("a", b"before")
    group.network.cut_off(group.leader.address)
    with pytest.raises(UnknownOutcome):
        await old.create("b", b"old")
    with pytest.raises(StoreUnavailable):
        await old.read("a")
    leader = await wait_for_leader(group.followers)
    new = group.store(leader)
    assert await new.read("a") == b"before"
    assert await new.create("b", b"new")
    group.network.restore(group.leader.address)
    assert await group.store(group.leader).read("b") == b"new"
    assert not await group.store(group.leader).create("b", b"old")


async def test_an_object_that_the_group_cannot_carry_is_refused(group: Group) -> None:
    with pytest.raises(ValueError, match="max_payload_bytes"):
        await group.store(group.leader).create("a", b"x" * 2_000_000)


async def test_who_watches_no_longer_leaves_nothing_behind(group: Group) -> None:
    before = len(asyncio.all_tasks())
    store = group.store(group.followers[0])
    for _ in range(100):
        store.watch("a/")
    gc.collect()
    assert len(asyncio.all_tasks()) == before
    assert not group.followers[0].machine._watchers._all
