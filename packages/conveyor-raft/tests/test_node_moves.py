"""Nodes that restart with new addresses, singly or all at once."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftError, RaftNode
from conveyor_raft.cli.group import cli
from conveyor_raft.testing.cluster import wait_for_leader

pytestmark = pytest.mark.asyncio
_SECONDS = 30


def places(*node_ids: int) -> dict[int, str]:
    """Return a free address for each node."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in node_ids]
        names = [f"127.0.0.1:{one.getsockname()[1]}" for one in ports]
    return dict(zip(node_ids, names, strict=True))


def make(folder: Path, node_id: int, peers: Mapping[int, str]) -> RaftNode:
    config = RaftConfig(
        node_id=node_id,
        data_dir=folder / str(node_id),
        client_address=f"client of {peers[node_id]}",
        election_timeout_min_ms=1_000,
        election_timeout_max_ms=2_000,
    )
    return RaftNode(config, KeyValueStateMachine(), peers)


@asynccontextmanager
async def running(folder: Path, peers: Mapping[int, str]) -> AsyncIterator[list[RaftNode]]:
    async with AsyncExitStack() as stack:
        nodes = [make(folder, node_id, peers) for node_id in peers]
        for node in nodes:
            stack.push_async_callback(node.shutdown, transfer=False)
            await node.start()
        yield nodes


async def put(nodes: Sequence[RaftNode], key: str) -> None:
    """Commit a key through the current leader, and wait until all nodes have applied it."""
    async with asyncio.timeout(_SECONDS):
        while True:
            leader = await wait_for_leader(nodes)
            try:
                await leader.propose(KeyValueCommand.put(key, b"value"))
                break
            except RaftError:  # The leader may change on a loaded machine.
                await asyncio.sleep(0.1)
    for node in nodes:
        await until(lambda node=node: node.applied_index >= leader.applied_index)
        assert key in await node.state()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(_SECONDS):
        while not condition():
            await asyncio.sleep(0.01)


def recorded(node: RaftNode) -> dict[int, tuple[str, str]]:
    return {m.node_id: (m.raft_address, m.client_address) for m in node.status().members}


def expected(peers: Mapping[int, str]) -> dict[int, tuple[str, str]]:
    return {node_id: (place, f"client of {place}") for node_id, place in peers.items()}


@pytest.mark.long
@pytest.mark.parametrize("exchanged", [False, True], ids=["new places", "each other's places"])
async def test_all_nodes_move_at_once(tmp_path: Path, exchanged: bool) -> None:
    """Moved nodes find each other through their peers, lose nothing, and record the addresses."""
    before = places(1, 2, 3)
    async with running(tmp_path, before) as nodes:
        await put(nodes, "before")
    peers = {1: before[2], 2: before[3], 3: before[1]} if exchanged else places(1, 2, 3)
    async with running(tmp_path, peers) as nodes:
        await put(nodes, "after")
        await until(lambda: all(recorded(node) == expected(peers) for node in nodes))
        for node in nodes:
            assert set(await node.state()) == {"before", "after"}


@pytest.mark.long
async def test_one_node_moves_under_a_leader(tmp_path: Path) -> None:
    """Only the moved node needs new peers; the others learn its address from it."""
    peers = places(1, 2, 3)
    async with running(tmp_path, peers) as nodes:
        await put(nodes, "before")
        await nodes[2].shutdown()
        peers |= places(3)
        async with make(tmp_path, 3, peers) as again:
            nodes[2] = again
            await until(lambda: all(recorded(node) == expected(peers) for node in nodes))
            await put(nodes, "after")


@pytest.mark.long
async def test_an_operator_says_where_a_node_is_that_has_no_peers(tmp_path: Path) -> None:
    """`members --move` changes a node's Raft address, and keeps its client address."""
    peers = places(1, 2, 3)
    async with running(tmp_path, peers) as nodes:
        await put(nodes, "before")
        await nodes[2].shutdown()
        place = places(3)
        words = ["members", "-e", peers[1], "--move", f"3={place[3]}"]
        done = await asyncio.to_thread(CliRunner().invoke, cli, words)
        assert done.exit_code == 0, done.output
        assert place[3] in done.output
        async with make(tmp_path, 3, place) as nodes[2]:
            await put(nodes, "after")
            for node in nodes:
                assert recorded(node)[3] == (place[3], f"client of {peers[3]}")


@pytest.mark.long
async def test_a_stranger_at_a_listed_address_is_no_member(tmp_path: Path) -> None:
    """A node of another cluster at a member's address receives and changes nothing."""
    async with running(tmp_path / "ours", places(1, 2, 3)) as nodes:
        await put(nodes, "ours")
        third = recorded(nodes[0])[3]
    async with running(tmp_path / "theirs", places(3)) as (stranger,):
        await put([stranger], "theirs")
        peers = {**places(1, 2), 3: stranger.address}
        both = [make(tmp_path / "ours", node_id, peers) for node_id in (1, 2)]
        async with both[0], both[1]:
            await put(both, "again")
            now = {**expected(peers), 3: third}
            await until(lambda: all(recorded(node) == now for node in both))
            peer = next(one for node in both for one in node.status().peers if one.node_id == 3)
            assert not peer.connected
        assert set(await stranger.state()) == {"theirs"}
        assert recorded(stranger) == expected({3: peers[3]})
