"""Gossip nodes over UDP on loopback, and on a simulated network for long periods."""

from __future__ import annotations

import asyncio
import logging
import random
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import pytest

from conveyor_control import (
    ChitchatKv,
    GossipConfig,
    GossipNode,
    GossipSettings,
    NodeId,
    NodeInfo,
    NodeState,
    StoreUnavailable,
)
from conveyor_control.testing.simulated_network import SimulatedNetwork
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

T = TypeVar("T")
QUICK = GossipSettings(interval=0.05)
KEY = b"sixteen or more bytes"


def config(*seeds: str, listen: str = "127.0.0.1:0", **more: Any) -> GossipConfig:
    return GossipConfig(listen=listen, seeds=seeds, settings=QUICK, **more)


def address(node: GossipNode) -> str:
    return node.gossip.me.gossip_address


@asynccontextmanager
async def cluster(count: int, **more: Any) -> AsyncIterator[list[GossipNode]]:
    """Run nodes 1 to `count`, which all know each other."""
    async with AsyncExitStack() as stack:
        nodes: list[GossipNode] = []
        for who in range(1, count + 1):
            seeds = [address(node) for node in nodes[:1]]
            node = GossipNode(NodeInfo(NodeId(who)), config(*seeds, **more))
            nodes.append(await stack.enter_async_context(node))
        for node in nodes:
            await node.members.wait_for(lambda members: len(members) == count - 1, 10)
        yield nodes


@pytest.mark.asyncio
async def test_a_fourth_node_joins_and_all_see_it_and_its_values() -> None:
    async with cluster(3, keys=[KEY]) as nodes:
        newcomer = GossipNode(NodeInfo(NodeId(2**64 - 1)), config(address(nodes[2]), keys=[KEY]))
        async with newcomer:
            await ChitchatKv.from_handle(newcomer).write("greeting", "hello")
            for node in nodes:
                await node.members.wait_for(lambda members: len(members) == 3, 5)
                kv = ChitchatKv.from_handle(node)
                assert (await kv.scan("greeting")) == [(2**64 - 1, "hello")]


@pytest.mark.asyncio
async def test_a_node_that_leaves_says_so_and_one_that_dies_is_suspected() -> None:
    def state(who: int, state: NodeState) -> Callable[[list[NodeInfo]], bool]:
        return lambda members: any(m.node_id == who and m.state is state for m in members)

    async with cluster(4) as nodes:
        kv = ChitchatKv.from_handle(nodes[0])
        for node in nodes[1:]:
            await ChitchatKv.from_handle(node).write("k", "v")
        await nodes[1].leave()
        await nodes[2].stop()
        nodes[3].set_info(nodes[3].info._replace(state=NodeState.DRAINING))
        await nodes[0].members.wait_for(state(2, NodeState.LEFT), 5)
        await nodes[0].members.wait_for(state(3, NodeState.SUSPECTED), 5)
        await nodes[0].members.wait_for(state(4, NodeState.DRAINING), 5)
        assert await kv.scan("k") == [(4, "v")], "only the living are asked"
        assert await kv.read_from(NodeId(3), "k") == "v", "what the dead said is still known"


@pytest.mark.asyncio
async def test_a_node_that_has_left_can_come_back() -> None:
    async with cluster(2) as nodes:
        await nodes[1].leave()
        await nodes[0].members.wait_for(lambda members: members[0].state is NodeState.LEFT, 5)
        await nodes[1].start()
        await ChitchatKv.from_handle(nodes[1]).write("k", "again")
        await nodes[0].members.wait_for(lambda members: members[0].state is NodeState.ACTIVE, 5)
        await nodes[1].members.wait_for(lambda members: len(members) == 1, 5)


@pytest.mark.long
@pytest.mark.asyncio
async def test_members_are_published_only_when_one_has_changed() -> None:
    async with cluster(3) as nodes:
        # Let the membership settle.
        await asyncio.gather(*(node.members.changed(1.0) for node in nodes))
        heartbeat = nodes[1].gossip.me.heartbeat
        assert not await nodes[0].members.changed(1.0)
        assert nodes[1].gossip.me.heartbeat > heartbeat + 10
        nodes[1].set_info(nodes[1].info._replace(state=NodeState.DRAINING))
        assert await nodes[0].members.changed(5)
        assert not await nodes[0].members.changed(0.5)


@pytest.mark.asyncio
async def test_a_node_starts_although_a_seed_is_down_and_tells_which() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{silent.getsockname()[1]}"
        async with cluster(2) as nodes:
            seeds = dead, address(nodes[0])
            async with GossipNode(NodeInfo(NodeId(9)), config(*seeds)) as node:
                await node.members.wait_for(lambda members: len(members) == 2, 10)
                assert dead in node.silent_seeds()


@pytest.mark.asyncio
async def test_writing_to_a_node_that_does_not_run_is_an_error() -> None:
    node = GossipNode(NodeInfo(NodeId(1)), config())
    with pytest.raises(StoreUnavailable, match="start it"):
        await ChitchatKv.from_handle(node).write("k", "v")
    async with node:
        await ChitchatKv.from_handle(node).write("k", "v")
    with pytest.raises(StoreUnavailable, match="start it"):
        await ChitchatKv.from_handle(node).write("k", "w")


@pytest.mark.asyncio
async def test_without_a_key_a_node_listens_on_loopback_only() -> None:
    anywhere = config(listen="0.0.0.0:0", advertise="me:1")
    with pytest.raises(ValueError, match="set a cluster key in `keys`, or pass insecure=True"):
        await GossipNode(NodeInfo(NodeId(1)), anywhere).start()


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"listen": "0.0.0.0:7946"}, "advertise='host:port'"),
        ({"listen": "7946"}, "of the form host:port"),
        ({"advertise": "host"}, "of the form host:port"),
        ({"keys": [b"short"]}, "at least 16 random bytes"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(settings: dict[str, Any], remedy: str) -> None:
    with pytest.raises(ValueError, match=remedy):
        GossipNode(NodeInfo(NodeId(1)), GossipConfig(**settings))


@pytest.mark.asyncio
async def test_a_generation_is_kept_so_that_a_clock_that_goes_back_does_no_harm(
    tmp_path: Path,
) -> None:
    file = tmp_path / "generation"
    file.write_text(f"{2**62}\n")
    async with GossipNode(NodeInfo(NodeId(1)), config(generation_file=file)) as node:
        first = node.gossip.me.generation
        while int(file.read_text()) != first:
            await asyncio.sleep(0.01)
    assert first > 2**62
    async with GossipNode(NodeInfo(NodeId(1)), config(generation_file=file)) as node:
        assert node.gossip.me.generation > first


@pytest.mark.asyncio
async def test_foreign_packets_are_counted_and_told_once(caplog: pytest.LogCaptureFixture) -> None:
    async with cluster(1, keys=[KEY], cluster="ours") as (node,):
        others = [
            GossipNode(NodeInfo(NodeId(2)), config(address(node), keys=[KEY], cluster="theirs")),
            GossipNode(NodeInfo(NodeId(3)), config(address(node), keys=[KEY * 2], cluster="ours")),
        ]
        with caplog.at_level(logging.WARNING):
            async with others[0], others[1]:
                counts = node.refusals.counts
                while counts["other cluster"] < 3 or counts["unproven packet"] < 3:
                    await asyncio.sleep(0.01)
        assert node.members.value == []
        told = [record.getMessage() for record in caplog.records]
        assert sum(text.startswith("other cluster") for text in told) == 1
        assert sum(text.startswith("unproven packet") for text in told) == 1


def simulated(main: Callable[[SimulatedNetwork, random.Random], Coroutine[Any, Any, T]]) -> T:
    """Run a test on a simulated network, in simulated time."""

    async def run(chance: random.Random) -> T:
        return await main(SimulatedNetwork(chance), chance)

    return run_simulated(run, 1)


def make(
    network: SimulatedNetwork, chance: random.Random, who: int, host: str, *seeds: str
) -> GossipNode:
    return GossipNode(
        NodeInfo(NodeId(who)),
        GossipConfig(listen=f"{host}:1", advertise=f"{host}:1", seeds=seeds),
        network=network,
        clock=LoopClock(),
        chance=chance,
    )


def test_a_seed_that_comes_back_elsewhere_is_found_by_its_name() -> None:
    """A seed with a new address is found by name, even after all nodes have forgotten it."""

    async def main(network: SimulatedNetwork, chance: random.Random) -> None:
        network.names["seed:1"] = ("old", 1)
        first = make(network, chance, 1, "old")
        second = make(network, chance, 2, "other", "seed:1")
        await first.start()
        await second.start()
        await second.members.wait_for(lambda members: len(members) == 1, 10)
        await first.stop()
        await second.members.wait_for(lambda members: not members, 2_000)
        network.names["seed:1"] = ("new", 1)
        first = make(network, chance, 1, "new")
        await first.start()
        await second.members.wait_for(lambda members: len(members) == 1, 60)
        await first.stop()
        await second.stop()

    simulated(main)


@pytest.mark.long
def test_two_halves_that_have_forgotten_each_other_find_together() -> None:
    """A long partition heals because nodes keep contacting the seeds even if they have peers."""

    async def main(network: SimulatedNetwork, chance: random.Random) -> None:
        hosts = ["a", "b", "c", "d"]
        nodes = [make(network, chance, who, host, "a:1") for who, host in enumerate(hosts, 1)]
        for node in nodes:
            await node.start()
        await nodes[3].members.wait_for(lambda members: len(members) == 3, 30)
        network.block("ab", "cd")
        network.block("cd", "ab")
        await nodes[3].members.wait_for(lambda members: len(members) == 1, 2_000)
        network.heal()
        for node in nodes:
            await node.members.wait_for(lambda members: len(members) == 3, 60)
        for node in nodes:
            await node.stop()

    simulated(main)
