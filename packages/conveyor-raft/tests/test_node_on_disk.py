"""Nodes with real ports and files in one process: restarts, rejections and snapshots."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from conveyor_raft import (
    FormationError,
    KeyValueCommand,
    KeyValueStateMachine,
    ListenError,
    Locked,
    NodeStopped,
    RaftConfig,
    RaftError,
    RaftNode,
    WrongIdentity,
)
from conveyor_raft.core.types import Standing
from conveyor_raft.testing.cluster import wait_for_leader

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put
Start = Callable[..., RaftNode]


@pytest.fixture
def addresses() -> list[str]:
    """Return three free loopback addresses."""
    sockets = [socket.socket() for _ in range(3)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    found = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return found


@pytest.fixture
def make(tmp_path: Path, addresses: list[str]) -> Start:
    def node(node_id: int, *, directory: str | None = None, **settings: object) -> RaftNode:
        fields: dict[str, object] = {
            "node_id": node_id,
            "data_dir": tmp_path / (directory or f"n{node_id}"),
            "listen_address": addresses[node_id - 1],
            "client_address": f"client:{node_id}",
            "election_timeout_min_ms": 1_000,
            "election_timeout_max_ms": 2_000,
            **settings,
        }
        return RaftNode(RaftConfig(**fields), KeyValueStateMachine(), addresses)

    return node


@asynccontextmanager
async def running(*nodes: RaftNode) -> AsyncIterator[RaftNode]:
    """Start the nodes; yield the leader."""
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node)
        yield await wait_for_leader(nodes, 20)


@pytest.mark.long
async def test_everything_is_there_after_a_restart_of_all(make: Start) -> None:
    """Acknowledged commands, the cluster ID and the members survive a full restart."""
    async with running(*(make(n) for n in (1, 2, 3))) as leader:
        cluster_id = leader.cluster_id
        await leader.propose_many([put(f"{n}", b"x" * 200) for n in range(500)])
        await leader.propose(put("last", b"1"))
    nodes = [make(n) for n in (1, 2, 3)]
    async with running(*nodes) as leader:
        assert leader.cluster_id == cluster_id
        await leader.propose(put("after", b"1"))
        for node in nodes:
            await node.wait_applied(leader.commit_index, 10)
            assert len(await node.state()) == 502
            assert [m.client_address for m in node.members] == ["client:1", "client:2", "client:3"]


@pytest.mark.long
async def test_a_lagging_follower_is_installed_over_the_network(make: Start) -> None:
    """A follower whose missing entries were compacted catches up from a multi-chunk snapshot."""
    settings = {"snapshot_interval_entries": 40, "snapshot_trailing_entries": 4}
    settings |= {"snapshot_chunk_bytes": 64 * 1024, "snapshot_spared_entries": 1}
    nodes = [make(n, **settings) for n in (1, 2, 3)]
    async with running(*nodes) as leader:
        behind = next(node for node in nodes if node is not leader)
        await behind.shutdown()
        for n in range(100):
            await leader.propose_many([put(f"{n}/{m}", b"x" * 5000) for m in range(3)])
        again = make(behind.node_id, **settings)
        async with again:
            await again.wait_for_leader(20)
            await leader.propose(put("last", b"1"))
            await again.wait_applied(leader.commit_index, 20)
            assert again.statistics()["snapshots_installed"] >= 1
            assert await again.state() == await leader.state()
        async with make(behind.node_id, **settings) as third:
            await third.wait_applied(leader.commit_index, 20)
            assert await third.state() == await leader.state()


@pytest.mark.long
async def test_a_node_that_was_down_while_it_was_removed_is_told(make: Start) -> None:
    """A node that was removed while down learns of it, without disrupting the leader."""
    nodes = [make(n) for n in (1, 2, 3)]
    async with running(*nodes) as leader:
        gone = next(node for node in nodes if node is not leader)
        await leader.propose(put("a", b"1"))
        await gone.shutdown()
        await leader.remove(gone.node_id)
        term = leader.term
        async with make(gone.node_id) as again:
            async with asyncio.timeout(20):
                while again.status().standing is not Standing.REMOVED:
                    await asyncio.sleep(0.01)
            await leader.propose(put("b", b"2"))
            assert leader.is_leader
            assert leader.term == term


@pytest.mark.long
async def test_a_failed_leader_is_replaced_and_catches_up(make: Start) -> None:
    """Two nodes continue without the leader, which returns as a follower."""
    nodes = [make(n) for n in (1, 2, 3)]
    async with running(*nodes) as leader:
        await leader.propose(put("a", b"1"))
        await leader.shutdown()
        rest = [node for node in nodes if node is not leader]
        new = await wait_for_leader(rest, 20)
        await new.propose(put("b", b"2"))
        async with make(leader.node_id) as again:
            await again.wait_applied(new.commit_index, 20)
            assert await again.state() == {"a": b"1", "b": b"2"}


async def test_a_taken_port_is_refused(make: Start, addresses: list[str]) -> None:
    """A port in use fails the start, and the data directory is unlocked again."""
    with socket.socket() as held:
        host, port = addresses[0].split(":")
        held.bind((host, int(port)))
        held.listen()
        with pytest.raises(ListenError, match=addresses[0]):
            await make(1).start()
    node = make(1)
    await node.start()
    await node.shutdown()


async def test_a_locked_directory_is_refused(make: Start, addresses: list[str]) -> None:
    """A locked directory is rejected, because two processes would act as one voter."""
    async with make(1):
        with pytest.raises(Locked, match="in use by process"):
            await make(1, listen_address="127.0.0.1:0").start()


@pytest.mark.long
async def test_another_nodes_directory_is_refused(make: Start) -> None:
    """The error names the node that owns the directory."""
    async with running(*(make(n) for n in (1, 2, 3))):
        pass
    with pytest.raises(WrongIdentity, match="belongs to node 1, but this is node 2"):
        await make(2, directory="n1").start()


@pytest.mark.long
async def test_a_wiped_disk_is_refused(make: Start) -> None:
    """A node with an empty disk is rejected if the cluster knows its ID."""
    async with running(*(make(n) for n in (1, 2, 3))):
        pass
    nodes = [make(n) for n in (1, 2)]
    async with running(*nodes):
        wiped = make(3, directory="new")
        await wiped.start()
        with pytest.raises(NodeStopped, match="add it under a new ID"):
            async with asyncio.timeout(10):
                await wiped.wait_stopped()


async def test_an_id_equal_to_a_peers_is_refused(make: Start, addresses: list[str]) -> None:
    """Two nodes that are both configured as node 1 both stop with an error."""
    nodes = [make(1), make(1, directory="other", listen_address=addresses[1])]
    async with nodes[0], nodes[1], asyncio.timeout(10):
        for node in nodes:
            with pytest.raises(NodeStopped, match="also has the node ID 1"):
                await node.wait_stopped()


async def test_a_directory_of_a_cluster_of_one_given_peers_is_refused(
    tmp_path: Path, addresses: list[str]
) -> None:
    """A stored single-node membership cannot be overridden by configuring peers."""
    config = RaftConfig(node_id=1, data_dir=tmp_path / "one", listen_address=addresses[0])
    async with RaftNode(config, KeyValueStateMachine()) as node:
        await node.propose(put("a", b"1"))
    async with RaftNode(config, KeyValueStateMachine()) as node:
        assert await node.state() == {"a": b"1"}
    with pytest.raises(FormationError, match="single-node cluster"):
        await RaftNode(config, KeyValueStateMachine(), addresses).start()
    # The node's own address does not count as a peer.
    async with RaftNode(config, KeyValueStateMachine(), addresses[:1]) as node:
        assert node.is_leader


async def test_peers_by_id_give_the_listening_address(tmp_path: Path, addresses: list[str]) -> None:
    """A node listens on its own entry in the peers."""
    peers = dict(enumerate(addresses, 1))
    nodes = [
        RaftNode(RaftConfig(node_id=n, data_dir=tmp_path / str(n)), KeyValueStateMachine(), peers)
        for n in peers
    ]
    async with running(*nodes) as leader:
        assert leader.address == peers[leader.node_id]
        await leader.propose(put("a", b"1"))


@pytest.mark.long
async def test_votes_and_commits_need_no_thread_of_the_default_executor(make: Start) -> None:
    """Elections and commits work while the application occupies the whole default executor."""
    loop, unblock = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(make(node_id)) for node_id in (1, 2, 3)]
        leader = await wait_for_leader(nodes, 60)
        await leader.propose(put("k", b"1"), timeout=60)
        for node in nodes:
            await node.wait_applied(leader.applied_index, 60)
        term = leader.term
        stack.callback(unblock.set)
        loop.run_in_executor(None, unblock.wait)
        async with asyncio.timeout(60):
            while True:
                for node in nodes:
                    with suppress(RaftError):
                        if node.term == term:
                            await node.transfer_leadership()
                        else:
                            await node.propose(put("k", b"2"))
                            return
                await asyncio.sleep(0.01)
