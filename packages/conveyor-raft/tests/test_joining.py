"""Other ways to start: `bootstrap` a new cluster, or `join` an existing one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from conveyor_raft import (
    FormationError,
    KeyValueCommand,
    KeyValueStateMachine,
    MemoryNetwork,
    MemoryTransport,
    NodeStopped,
    RaftConfig,
    RaftNode,
    WrongIdentity,
)
from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.bootstrap.joining import Joining
from conveyor_raft.core.types import ClusterId, Incarnation, Member, NodeId
from conveyor_raft.testing import memory_cluster, wait_for_leader

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put
TIMEOUTS = {"election_timeout_min_ms": 300, "election_timeout_max_ms": 600}


def node_at(network: MemoryNetwork, node_id: int, **settings: object) -> RaftNode:
    config = RaftConfig(node_id=node_id, **TIMEOUTS, **settings)
    transport = MemoryTransport(network, f"memory:{node_id}")
    return RaftNode(config, KeyValueStateMachine(), transport=transport)


@asynccontextmanager
async def bootstrapped(count: int) -> AsyncIterator[list[RaftNode]]:
    network = MemoryNetwork()
    nodes = [node_at(network, node_id) for node_id in range(1, count + 1)]
    members = {node_id: f"memory:{node_id}" for node_id in range(1, count + 1)}
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        async with asyncio.TaskGroup() as group:
            for node in nodes:
                group.create_task(node.bootstrap(members))
        for node in nodes:
            await stack.enter_async_context(node)
        yield nodes


@pytest.mark.long
async def test_bootstrap_forms_a_cluster_of_exactly_these_members() -> None:
    """`bootstrap` returns once there is a leader, and `async with` then only stops the node."""
    async with bootstrapped(3) as nodes:
        leader = await wait_for_leader(nodes)
        assert [member.node_id for member in leader.members] == [1, 2, 3]
        await leader.propose(put("a", b"1"))
    with pytest.raises(RuntimeError, match="create a new one"):
        await leader.__aenter__()


@pytest.mark.virtual_time
async def test_bootstrap_waits_for_everybody() -> None:
    """`bootstrap` waits for a missing member, and the status names it."""
    network = MemoryNetwork()
    node = node_at(network, 1)
    with pytest.raises(TimeoutError):
        await node.bootstrap({1: "memory:1", 2: "memory:2"}, timeout=0.1)
    assert node.status().waiting_for == ("memory:2 (no node is listening there)",)
    await node.shutdown()


async def test_bootstrap_and_join_take_the_place_of_start_and_peers() -> None:
    """`bootstrap` and `join` cannot be combined with `start` or configured peers."""
    network = MemoryNetwork()
    async with node_at(network, 1) as node:
        with pytest.raises(RuntimeError, match="instead of start"):
            await node.bootstrap({1: "memory:1"})
    twice = RaftNode(
        RaftConfig(node_id=2),
        KeyValueStateMachine(),
        ["memory:1"],
        transport=MemoryTransport(network, "memory:2"),
    )
    with pytest.raises(FormationError, match="already has peers"):
        await twice.join(["memory:1"])
    with pytest.raises(FormationError, match="no cluster to join"):
        await node_at(network, 3).join([])
    with pytest.raises(FormationError, match="listen_address"):
        await RaftNode(RaftConfig(node_id=4), KeyValueStateMachine()).join(["memory:1"])


@pytest.mark.long
async def test_a_new_node_joins_by_any_member_and_is_promoted() -> None:
    """A joining node finds the leader, catches up, and votes once it is promoted."""
    network = MemoryNetwork()
    async with memory_cluster(3, KeyValueStateMachine, network=network) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose(put("a", b"1"))
        follower = next(node for node in nodes if node is not leader)
        new = node_at(network, 4)
        await new.join([follower.address], timeout=20)
        async with new:
            await new.wait_applied(leader.commit_index, 20)
            assert await new.state() == {"a": b"1"}
            leader = await wait_for_leader([*nodes, new])
            await leader.promote(4)
            await leader.propose(put("a", b"2"))
            await new.wait_applied(leader.commit_index, 20)
            assert await new.read(lambda state: state["a"]) == b"2"


@pytest.mark.long
async def test_a_cluster_that_admits_nobody_waits_for_its_operator() -> None:
    """Without `admit_learners`, a joining node waits for `add_learner` and says so."""
    network = MemoryNetwork()
    async with memory_cluster(
        2, KeyValueStateMachine, network=network, admit_learners=False
    ) as nodes:
        leader = await wait_for_leader(nodes)
        new = node_at(network, 3)
        with pytest.raises(TimeoutError):
            await new.join([leader.address], timeout=0.3)
        async with new:
            assert "call add_learner on the leader" in new.status().waiting_for[0]
            leader = await wait_for_leader(nodes)
            await leader.add_learner(3, "memory:3")
            await new.wait_for_leader(20)


async def test_who_has_joined_goes_on_after_a_restart(tmp_path: Path) -> None:
    """Calling `join` again after a restart changes nothing."""
    settings = {"listen_address": "127.0.0.1:0", **TIMEOUTS}
    config = RaftConfig(node_id=1, data_dir=tmp_path / "1", **settings)
    async with RaftNode(config, KeyValueStateMachine()) as first:
        await first.propose(put("a", b"1"))
        config = RaftConfig(node_id=2, data_dir=tmp_path / "2", **settings)
        for value in (b"2", b"3"):
            joiner = RaftNode(config, KeyValueStateMachine())
            await joiner.join([first.address], timeout=20)
            async with joiner:
                await first.propose(put("a", value))
                await joiner.wait_applied(first.commit_index, 20)
                assert await joiner.state() == {"a": value}
                config = config.model_copy(update={"listen_address": joiner.address})


@pytest.mark.long
async def test_a_taken_node_id_is_refused() -> None:
    """A node that joins with an ID already in use stops with an error."""
    network = MemoryNetwork()
    async with memory_cluster(2, KeyValueStateMachine, network=network) as nodes:
        await wait_for_leader(nodes)
        config = RaftConfig(node_id=2, **TIMEOUTS)
        twin = RaftNode(
            config, KeyValueStateMachine(), transport=MemoryTransport(network, "memory:9")
        )
        with pytest.raises(NodeStopped, match="already has a node 2, at memory:2"):
            await twin.join(["memory:1"], timeout=20)


# the state machine


def card(node_id: int, address: str = "", incarnation: bytes = b"") -> Member:
    own = Incarnation(incarnation or bytes([node_id]) * 16)
    return Member(NodeId(node_id), address or f"n{node_id}:1", "", own)


def answer_of(node_id: int, *roster: Member, cluster: bytes | None = b"c" * 32) -> Answer:
    cluster_id = None if cluster is None else ClusterId(cluster)
    return Answer(card(node_id), bytes([node_id]), cluster_id, roster)


async def test_the_members_that_were_named_are_asked_as_well() -> None:
    """A joining node also contacts the members that a seed names, so it reaches the leader."""
    joining = Joining(card(9), b"boot", ["n1:1", "n9:1"])
    assert joining.addresses == ["n1:1"]
    joining.on_silence("n1:1", "connection refused")
    assert joining.waiting_for() == ["n1:1 (connection refused)"]
    joining.on_answer("n1:1", answer_of(1, card(1), card(2)))
    assert joining.addresses == ["n1:1", "n2:1"]
    assert joining.verdict() is None
    joining.on_answer("n2:1", answer_of(2, card(1), card(2), card(9)))
    verdict = joining.verdict()
    assert verdict is not None
    assert [member.node_id for member in verdict.roster] == [1, 2, 9]


async def test_a_joiner_never_forms_a_cluster() -> None:
    """A joining node keeps waiting if its seeds have no cluster."""
    joining = Joining(card(9), b"boot", ["n1:1"])
    joining.on_answer("n1:1", answer_of(1, cluster=None))
    assert joining.verdict() is None
    assert joining.answer().roster == ()
    assert joining.waiting_for() == ["n1:1 (node 1 has no cluster yet)"]


async def test_seeds_of_two_clusters_are_refused() -> None:
    joining = Joining(card(9), b"boot", ["n1:1", "n2:1"])
    joining.on_answer("n1:1", answer_of(1, card(1)))
    with pytest.raises(FormationError, match="different clusters"):
        joining.on_answer("n2:1", answer_of(2, card(2), cluster=b"d" * 32))


async def test_a_lost_disk_is_told_apart() -> None:
    """A node is rejected if the cluster knows it with another data directory."""
    joining = Joining(card(9), b"boot", ["n1:1"])
    with pytest.raises(WrongIdentity, match="another data directory"):
        joining.on_answer("n1:1", answer_of(1, card(1), card(9, incarnation=b"old" * 5)))


async def test_its_own_address_among_the_seeds_is_ignored() -> None:
    """A node ignores its own address among the seeds, even under an alias."""
    joining = Joining(card(9), b"boot", ["alias:1", "n1:1"])
    joining.on_answer("alias:1", Answer(card(9), b"boot", None, ()))
    assert joining.addresses == ["n1:1"]
