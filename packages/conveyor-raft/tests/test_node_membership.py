"""Membership changes of a `RaftNode` cluster: adding, promoting and removing nodes."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from conveyor_raft import (
    ChangeRefused,
    InvalidChange,
    KeyValueCommand,
    KeyValueStateMachine,
    MembershipChange,
    MemoryLogStorage,
    MemoryNetwork,
    MemoryTransport,
    NoQuorum,
    NotLeader,
    RaftConfig,
    RaftNode,
    ShuttingDown,
)
from conveyor_raft.core.types import LogId, LogIndex, NodeId, Standing, Term
from conveyor_raft.events import RaftEvent
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.01)


def newcomer(network: MemoryNetwork, node_id: int) -> RaftNode:
    transport = MemoryTransport(network, f"memory:{node_id}")
    return RaftNode(
        RaftConfig(node_id=node_id),
        KeyValueStateMachine(),
        {1: "memory:1", 2: "memory:2"},
        transport=transport,
    )


@pytest.mark.long
async def test_a_node_joins_learns_votes_and_goes() -> None:
    """A new node catches up from a snapshot and is promoted, and other nodes are then removed."""
    network = MemoryNetwork()
    async with memory_cluster(
        3,
        KeyValueStateMachine,
        network=network,
        snapshot_interval_entries=10,
        snapshot_trailing_entries=0,
    ) as nodes:
        leader = await wait_for_leader(nodes)
        for number in range(30):
            await leader.propose(put(f"key {number}", b"value"))
        await leader.add_learner(4, "memory:4", "client:4")
        async with newcomer(network, 4) as fourth:
            await until(lambda: fourth.applied_index >= leader.commit_index > 30)
            assert (await fourth.state())["key 29"] == b"value"
            await leader.promote(4)
            assert [member.node_id for member in leader.members] == [1, 2, 3, 4]
            other = next(node for node in nodes if node is not leader)
            await leader.remove(other.node_id)
            await until(lambda: len(other.members) == 3 and len(fourth.members) == 3)
            await leader.propose(put("after", b"it"))
            await until(lambda: fourth.applied_index == leader.commit_index)
            assert await fourth.state() == await leader.state()
            assert fourth.leader_member is not None
            assert fourth.leader_member.node_id == leader.node_id
            # The leader removes itself, and the two remaining nodes elect another.
            await leader.remove(leader.node_id)
            rest = [node for node in (*nodes, fourth) if node not in {leader, other}]
            successor = await wait_for_leader(rest)
            assert successor is not leader
            await successor.propose(put("without", b"it"))


@pytest.mark.long
async def test_a_node_that_was_removed_while_it_was_away_is_told() -> None:
    """A node that was removed during a partition learns of it when it requests votes."""
    network = MemoryNetwork()
    async with memory_cluster(3, KeyValueStateMachine, network=network) as nodes:
        leader = await wait_for_leader(nodes)
        gone = next(node for node in nodes if node is not leader)
        await leader.propose(put("a", b"1"))
        network.cut_off(f"memory:{gone.node_id}")
        await leader.remove(gone.node_id)
        await until(lambda: gone.leader_id is None)
        assert gone.status().standing is Standing.VOTER
        network.restore(f"memory:{gone.node_id}")
        await until(lambda: gone.status().standing is Standing.REMOVED)
        assert any(record.event is RaftEvent.REMOVED for record in gone.events.recent())
        with pytest.raises((NotLeader, NoQuorum)):
            await gone.read(lambda state: state, timeout=5)
        await leader.propose(put("b", b"2"))
        assert leader.status().standing is Standing.VOTER


@pytest.mark.long
async def test_refusals_say_why() -> None:
    """A change on a follower, with a wrong ID, stale, or after shutdown has a specific error."""
    async with memory_cluster(2, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose(put("a", b"b"))
        (follower,) = (node for node in nodes if node is not leader)
        with pytest.raises(NotLeader) as refused:
            await follower.remove(1)
        assert refused.value.leader_id == leader.node_id
        with pytest.raises(InvalidChange, match="not a member"):
            await leader.remove(9)
        stale = LogId(LogIndex(9), Term(9))
        with pytest.raises(ChangeRefused, match="not the expected"):
            change = MembershipChange(remove=(NodeId(1),), expected=stale)
            await leader.change_membership(change, timeout=5)
        with pytest.raises(InvalidChange, match="'4' is not an integer"):
            await leader.add_learner("4", "d:1")  # type: ignore[arg-type]
        await leader.propose(put("a", b"c"))  # The node is still the leader.
    with pytest.raises(ShuttingDown):
        await leader.promote(2)


async def test_the_membership_survives_a_restart_over_grpc(tmp_path: Path) -> None:
    """A cluster that grew from one node to two still has both after a restart."""

    def config(node_id: int, port: int = 0) -> RaftConfig:
        address = f"127.0.0.1:{port}"
        return RaftConfig(node_id=node_id, data_dir=tmp_path / str(node_id), listen_address=address)

    async with RaftNode(config(1), KeyValueStateMachine()) as one:
        await one.propose(put("a", b"1"))
        first = one.address
        other = RaftNode(config(3), KeyValueStateMachine())
        await other.start()
        second = other.address  # This only finds a free port.
        await other.shutdown()
        await one.add_learner(2, second)
        port = int(second.rpartition(":")[2])
        async with RaftNode(config(2, port), KeyValueStateMachine(), [first]) as two:
            await one.promote(2)
            await one.propose(put("b", b"2"))
            await until(lambda: two.applied_index == one.commit_index)
            assert await two.state() == {"a": b"1", "b": b"2"}
    async with (
        RaftNode(config(1, int(first.rpartition(":")[2])), KeyValueStateMachine()) as one,
        RaftNode(config(2, port), KeyValueStateMachine()) as two,
    ):
        leader = await wait_for_leader([one, two])
        await leader.propose(put("c", b"3"))
        assert [member.node_id for member in two.members] == [1, 2]


def free_addresses(count: int) -> list[str]:
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    found = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return found


@pytest.mark.long
@pytest.mark.parametrize("wire", ["memory", "grpc"])
async def test_who_was_away_follows_a_leader_that_it_has_never_heard_of(wire: str) -> None:
    """Node 3 catches up although nodes 1 and 2 were replaced by 4 and 5 while it was down.

    Its responses must reach a leader whose address is not in its membership.
    """
    network = MemoryNetwork()
    memory = [f"memory:{number}" for number in range(1, 6)]
    addresses = dict(enumerate(free_addresses(5) if wire == "grpc" else memory, 1))
    storages = {number: MemoryLogStorage() for number in addresses}

    def make(number: int) -> RaftNode:
        return RaftNode(
            RaftConfig(
                node_id=number,
                listen_address=addresses[number] if wire == "grpc" else None,
                election_timeout_min_ms=300,
                election_timeout_max_ms=600,
            ),
            KeyValueStateMachine(),
            {peer: addresses[peer] for peer in (1, 2, 3)},
            storage=storages[number],
            transport=None if wire == "grpc" else MemoryTransport(network, addresses[number]),
        )

    async with AsyncExitStack() as stack, asyncio.timeout(60):

        async def start(number: int) -> RaftNode:
            node = make(number)
            stack.push_async_callback(node.shutdown)
            await node.start()
            return node

        one, two, three = [await start(number) for number in (1, 2, 3)]
        leader = await wait_for_leader([one, two, three])
        await leader.propose(put("before", b"x"))
        await three.shutdown()
        leader = await wait_for_leader([one, two])
        for number in (4, 5):
            await leader.add_learner(number, addresses[number])
        four, five = [await start(number) for number in (4, 5)]
        await leader.change_membership(MembershipChange(promote=(4, 5), remove=(1, 2)))
        await one.shutdown()
        await two.shutdown()
        leader = await wait_for_leader([four, five])
        await leader.propose(put("after", b"x"))
        three = await start(3)
        await three.wait_applied(leader.commit_index)
        assert await three.state() == await leader.state()
