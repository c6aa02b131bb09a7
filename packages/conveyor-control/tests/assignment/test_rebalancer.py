"""End-to-end rebalancing as nodes join, leave and restart, on every store."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping

import pytest

from conveyor_control import (
    AssignmentSnapshot,
    AssignmentSnapshotStore,
    NodeId,
    NodeInfo,
    NodeState,
    Ownership,
    Rebalancer,
    Rotated,
    Rotation,
    RotationLimits,
)
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore

pytestmark = pytest.mark.asyncio
LIMITS = RotationLimits(gone_seconds=0.5, quiet_seconds=0, drain_seconds=20, retry_seconds=0.1)
VNODES = 8


class Node:
    """An application that records the callbacks it receives."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.node_id = NodeId(number)
        self.told: list[str] = []
        self.state: dict[int, int] = {}
        self.unreadable: set[int] = set()
        self.cluster = cluster
        self.ownership = Ownership(
            self.node_id, AssignmentSnapshotStore(cluster.store), self, look_seconds=0.05
        )
        self.rebalancer = Rebalancer(
            AssignmentSnapshotStore(cluster.store),
            lambda: [NodeInfo(n, state=state) for n, state in cluster.members.items()],
            lambda: cluster.token if cluster.leader == number else None,
            checkpoint=self.checkpoint,
            rotation=Rotation(VNODES, LIMITS),
            look_seconds=0.05,
        )

    async def adopt(self, vnodes: Mapping[int, int]) -> Collection[int]:
        self.told.append("adopt")
        known = vnodes.keys() - self.unreadable
        self.state |= {vnode: self.cluster.sealed.get(vnode, 0) for vnode in known}
        return known

    async def resume(self, vnodes: Mapping[int, int]) -> None:
        assert vnodes.keys() <= self.state.keys(), "no vnode is served without its state"
        self.told.append("resume")

    async def pause(self, vnodes: Collection[int]) -> None:
        self.told.append("pause")
        for vnode in vnodes:
            self.state[vnode] += 1  # Work in flight completes.

    async def release(self, vnodes: Collection[int]) -> None:
        self.told.append("release")
        for vnode in vnodes:
            del self.state[vnode]

    async def checkpoint(self, snapshot: AssignmentSnapshot) -> None:
        for vnode, owner in snapshot.owners.items():
            self.cluster.sealed[vnode] = self.cluster.nodes[owner].state[vnode]


class Cluster:
    def __init__(self, store: FaultyStore | MemoryStore) -> None:
        self.store = store
        self.leader, self.token = 1, 1
        self.members: dict[NodeId, NodeState] = {}
        self.nodes: dict[NodeId, Node] = {}
        self.sealed: dict[int, int] = {}
        self._tasks: dict[NodeId, list[asyncio.Task[None]]] = {}

    async def __aenter__(self) -> Cluster:
        return self

    async def __aexit__(self, *_: object) -> None:
        for node_id in list(self._tasks):
            await self.stop(node_id)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            node = self.nodes[NodeId(number)] = Node(self, number)
            self.members[node.node_id] = NodeState.ACTIVE
            runs = (node.ownership.run(), node.rebalancer.run())
            self._tasks[node.node_id] = [asyncio.ensure_future(run) for run in runs]

    async def stop(self, node_id: NodeId) -> None:
        for task in self._tasks[node_id]:
            task.cancel()
        await asyncio.gather(*self._tasks.pop(node_id), return_exceptions=True)

    async def shares(self, *expected: int) -> list[frozenset[int]]:
        """Wait until each node serves the expected number of vnodes, and return them."""
        nodes = list(self.nodes.values())
        for node, share in zip(nodes, expected, strict=True):
            await node.ownership.served.wait_for(lambda s, n=share: len(s.vnodes) == n, 20)  # type: ignore[misc]
        return [frozenset(node.ownership.served.value.vnodes) for node in nodes]


@pytest.mark.long
async def test_a_newcomer_goes_on_where_the_others_have_paused(store: FaultyStore) -> None:
    async with Cluster(store) as cluster:
        cluster.start(1, 2)
        first, second = await cluster.shares(4, 4)
        assert first | second == set(range(VNODES))
        cluster.start(3)
        _, _, moved = await cluster.shares(3, 3, 2)
        assert cluster.nodes[NodeId(3)].state == dict.fromkeys(moved, 1)
        assert cluster.nodes[NodeId(1)].told[:3] == ["adopt", "resume", "pause"]


@pytest.mark.long
async def test_a_leaving_node_goes_when_others_have_what_it_had(store: FaultyStore) -> None:
    """A draining node is released after its vnodes have moved, even if it was the leader."""
    async with Cluster(store) as cluster:
        cluster.start(1, 2)
        await cluster.shares(4, 4)
        cluster.members[NodeId(1)] = NodeState.DRAINING
        cluster.leader, cluster.token = 2, 2
        await asyncio.wait_for(cluster.nodes[NodeId(1)].ownership.released(), 20)
        assert not cluster.nodes[NodeId(1)].ownership.served.value.vnodes
        assert cluster.nodes[NodeId(2)].state.keys() == set(range(VNODES))
        assert sum(cluster.nodes[NodeId(2)].state.values()) == 4


@pytest.mark.long
async def test_after_a_restart_of_all_everybody_has_what_he_had(store: FaultyStore) -> None:
    async with Cluster(store) as cluster:
        cluster.start(1, 2)
        before = await cluster.shares(4, 4)
        for node_id in (NodeId(1), NodeId(2)):
            await cluster.stop(node_id)
        cluster.start(1, 2)
        assert await cluster.shares(4, 4) == before


async def test_what_is_written_directly_is_adopted() -> None:
    async with Cluster(MemoryStore()) as cluster:
        cluster.start(1, 2)
        await cluster.shares(4, 4)
        cluster.leader = 0
        snapshots = AssignmentSnapshotStore(cluster.store)
        newest = await snapshots.load()
        assert newest is not None
        to_two = newest.next(dict.fromkeys(range(VNODES), NodeId(2)), token=9)
        assert isinstance(await snapshots.save_if_version(to_two, newest.version), Rotated)
        await cluster.shares(0, 8)
        assert cluster.nodes[NodeId(2)].ownership.served.value.version == to_two.version


async def test_a_vnode_whose_state_cannot_be_read_is_not_served_until_it_can() -> None:
    async with Cluster(MemoryStore()) as cluster:
        cluster.start(1)
        node = cluster.nodes[NodeId(1)]
        node.unreadable = {3}
        (served,) = await cluster.shares(7)
        assert served == set(range(VNODES)) - {3}
        await node.rebalancer.status.wait_for(lambda why: "restore state" in why, 20)
        node.unreadable.clear()
        await cluster.shares(8)


async def test_a_failed_checkpoint_cancels_and_inputs_go_on() -> None:
    async with Cluster(MemoryStore()) as cluster:
        cluster.start(1)
        await cluster.shares(8)
        del cluster.nodes[NodeId(1)].state[0]  # This makes the checkpoint fail.
        cluster.start(2)
        told = cluster.nodes[NodeId(1)].told
        async with asyncio.timeout(20):
            while told.count("resume") < 3:
                await asyncio.sleep(0.01)
        cluster.nodes[NodeId(1)].state[0] = 0
        await cluster.shares(4, 4)


async def test_a_leader_whose_time_is_over_writes_nothing() -> None:
    async with Cluster(MemoryStore()) as cluster:
        cluster.start(1)
        await cluster.shares(8)
        snapshots = AssignmentSnapshotStore(cluster.store)
        newest = await snapshots.load()
        assert newest is not None
        await snapshots.save_if_version(newest.next(newest.vnodes, token=5), newest.version)
        cluster.start(2)
        status = cluster.nodes[NodeId(1)].rebalancer.status
        await status.wait_for(lambda why: "token 1 is older than 5" in why, 20)
        cluster.token = 6
        await cluster.shares(4, 4)


async def test_a_node_that_slept_through_another_s_ownership_begins_anew() -> None:
    """A node reloads a vnode's state if another node owned it in a version that it missed."""
    cluster = Cluster(MemoryStore())
    node, snapshots = Node(cluster, 1), AssignmentSnapshotStore(cluster.store)
    one = AssignmentSnapshot.empty().next({0: NodeId(1), 1: NodeId(1)})
    two = one.next({0: NodeId(2), 1: NodeId(1)})
    three = two.next(one.vnodes)
    await snapshots.save_if_absent(one)
    assert await node.ownership.look()
    cluster.sealed = {0: 7, 1: 7}
    await snapshots.save_if_absent(two)
    await snapshots.save_if_absent(three)
    assert await node.ownership.look()
    assert node.state == {0: 7, 1: 0}
    assert node.ownership.served.value.vnodes == {0: 3, 1: 1}


async def test_a_node_that_restarts_while_it_hands_over_still_does() -> None:
    """A restarted node acknowledges the drain, and does not serve the vnode that it will lose."""
    cluster = Cluster(MemoryStore())
    snapshots = AssignmentSnapshotStore(cluster.store)
    one = AssignmentSnapshot.empty().next({0: NodeId(1), 1: NodeId(1)})
    drain = one.next({0: NodeId(2), 1: NodeId(1)}, draining=True)
    await snapshots.save_if_absent(one)
    assert await Node(cluster, 1).ownership.look()
    await snapshots.save_if_absent(drain)
    restarted = Node(cluster, 1)
    assert await restarted.ownership.look()
    assert restarted.state.keys() == {0, 1}
    assert restarted.ownership.served.value.vnodes == {1: 1}
    assert await snapshots.acknowledged(2, drain.awaited) == {1}


async def test_a_node_that_missed_versions_lets_go_of_all_that_it_lost() -> None:
    cluster = Cluster(MemoryStore())
    node, snapshots = Node(cluster, 1), AssignmentSnapshotStore(cluster.store)
    snapshot = AssignmentSnapshot.empty().next(dict.fromkeys(range(4), NodeId(1)))
    await snapshots.save_if_absent(snapshot)
    assert await node.ownership.look()
    for vnode in range(3):
        snapshot = snapshot.next({**snapshot.vnodes, vnode: NodeId(2)})
        await snapshots.save_if_absent(snapshot)
    assert await node.ownership.look()
    assert node.state.keys() == {3}
    assert node.ownership.served.value.vnodes.keys() == {3}
