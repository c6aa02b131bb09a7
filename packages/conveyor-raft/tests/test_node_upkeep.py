"""On-demand snapshots, compaction, reconfiguration and handover at shutdown."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from conveyor_raft import (
    KeyValueCommand,
    KeyValueStateMachine,
    MemoryLogStorage,
    MemoryNetwork,
    NotReady,
    RaftConfig,
    RaftNode,
    ShuttingDown,
    StorageError,
    TooStale,
)
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.errors import Failed
from conveyor_raft.machines.snapshotting import Captured
from conveyor_raft.storage.snapshots import MemorySnapshots
from conveyor_raft.testing import memory_cluster, wait_for_leader

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put


def alone(data_dir: Path | None = None, **settings: object) -> RaftNode:
    return RaftNode(RaftConfig(node_id=1, data_dir=data_dir, **settings), KeyValueStateMachine())


async def test_a_snapshot_on_demand_holds_what_is_applied(tmp_path: Path) -> None:
    """A snapshot is stored when the call returns, keeps the log, and is not repeated needlessly."""
    async with alone(tmp_path) as node:
        await node.propose_many([put(f"k{n}", b"x") for n in range(50)])
        index = await node.snapshot()
        assert index == node.applied_index == node.status().snapshot_index
        assert await asyncio.gather(node.snapshot(), node.snapshot()) == [index, index]
        assert node.statistics()["snapshots_created"] == 1
        assert node.statistics()["log_entries"] > 50
    async with alone(tmp_path) as node:
        assert len(await node.state()) == 50


async def test_compaction_frees_the_log_but_for_what_is_to_stay(tmp_path: Path) -> None:
    """Compaction keeps the requested number of entries, and the node restarts from them."""
    async with alone(tmp_path) as node:
        for n in range(60):
            await node.propose(put(f"k{n}", b"x"))
        last = node.applied_index
        assert await node.compact(keep=10) == last - 9
        assert node.statistics()["log_entries"] == 10
        assert await node.compact(keep=0) == last + 1
        with pytest.raises(ValueError, match="must not be negative"):
            await node.compact(keep=-1)
        await node.propose(put("after", b"x"))
    async with alone(tmp_path) as node:
        assert len(await node.state()) == 61


@pytest.mark.long
async def test_compaction_spares_a_follower_that_is_behind() -> None:
    """Compaction keeps the entries that a live follower needs, so it needs no snapshot."""
    network = MemoryNetwork()
    async with memory_cluster(3, KeyValueStateMachine, network=network) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose_many([put(f"k{n}", b"x") for n in range(50)])
        await leader.compact(keep=0)
        for node in nodes:
            await node.wait_applied(leader.commit_index, 10)
            assert await node.state() == await leader.state()
            assert not node.statistics().get("snapshots_installed")


class Refusing(MemorySnapshots):
    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        raise Failed("no space left on device")


async def test_a_snapshot_that_the_disk_refuses_is_an_error_for_who_asked() -> None:
    """A failed snapshot raises only for its caller, and the node keeps running."""
    storage = MemoryLogStorage()
    storage.snapshots = Refusing()
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine(), storage=storage) as node:
        await node.propose(put("a", b"1"))
        for ask in (node.snapshot, node.compact):
            with pytest.raises(StorageError, match="no space"):
                await ask()
        await node.propose(put("a", b"2"))
        assert node.status().snapshot_index == 0


async def test_settings_change_while_the_node_runs() -> None:
    """Live settings change, and any other change is rejected by name without effect."""
    async with alone(snapshot_interval_entries=10_000) as node:
        config = await node.reconfigure(
            snapshot_interval_entries=20, snapshot_trailing_entries=5, propose_timeout_ms=900
        )
        assert node.config == config
        assert config.snapshot_interval_entries == 20
        for n in range(60):
            await node.propose(put(f"k{n}", b"x"))
        async with asyncio.timeout(10):
            while node.status().snapshot_index < 40:
                await node.propose(put("more", b"x"))
        for fields, words in (
            ({"node_id": 2}, "node_id cannot change"),
            ({"pre_vote": False}, "pre_vote cannot change"),
            ({"colour": "green"}, "no setting 'colour'"),
            ({"heartbeat_interval_ms": 140}, "at least twice"),
        ):
            with pytest.raises(ValueError, match=words):
                await node.reconfigure(**fields)
        assert node.config == config
    with pytest.raises(ShuttingDown):
        await node.reconfigure(propose_timeout_ms=1_000)


async def test_timeouts_that_leases_are_counted_by_stay() -> None:
    """With lease reads the election timeouts are fixed, because leases depend on them."""
    async with alone(lease_reads=True) as node:
        with pytest.raises(ValueError, match="election_timeout_max_ms cannot change"):
            await node.reconfigure(election_timeout_max_ms=900)
        await node.reconfigure(heartbeat_interval_ms=40)


@pytest.mark.long
async def test_a_cluster_learns_other_timeouts_one_node_after_the_other() -> None:
    """The cluster keeps working while its timeouts are changed one node at a time."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        for node in nodes:
            await node.reconfigure(election_timeout_min_ms=700, election_timeout_max_ms=1_400)
        leader = await wait_for_leader(nodes)
        assert (await leader.propose(put("a", b"1"))).changed


@pytest.mark.long
async def test_a_leader_that_is_shut_down_hands_over_first() -> None:
    """A leader transfers leadership at shutdown, so no election timeout is needed."""
    async with memory_cluster(3, KeyValueStateMachine, election_timeout_min_ms=4_000,
                              election_timeout_max_ms=8_000) as nodes:  # fmt: skip
        leader = await wait_for_leader(nodes, 30)
        await leader.shutdown()
        others = [node for node in nodes if node is not leader]
        assert leader.node_id not in {node.leader_id for node in others if node.leader_id}
        async with asyncio.timeout(10):
            heir = await wait_for_leader(others)
        assert (await heir.propose(put("a", b"1"))).changed


async def test_the_last_of_a_cluster_does_not_wait_for_heirs() -> None:
    """A single node shuts down without waiting for a successor."""
    network = MemoryNetwork()
    timeouts = {"election_timeout_min_ms": 20_000, "election_timeout_max_ms": 40_000}
    async with memory_cluster(1, KeyValueStateMachine, network=network, **timeouts) as nodes:
        async with asyncio.timeout(10):
            await nodes[0].shutdown()


@pytest.mark.long
async def test_a_local_read_can_be_bounded_in_age() -> None:
    """A local read with `max_staleness` fails once the node has lost contact with its leader."""
    network = MemoryNetwork()
    async with memory_cluster(3, KeyValueStateMachine, network=network) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose(put("a", b"1"))
        follower = next(node for node in nodes if node is not leader)
        await follower.wait_applied(leader.commit_index, 10)
        assert await leader.state(max_staleness=30) == {"a": b"1"}
        assert await follower.state(max_staleness=30) == {"a": b"1"}
        assert await follower.state(consistency="linearizable") == {"a": b"1"}
        network.cut_off(follower.address)
        async with asyncio.timeout(10):
            with pytest.raises(TooStale, match=r"not heard from its leader in the last 0.2 s"):
                while True:
                    await follower.state(max_staleness=0.2)
                    await asyncio.sleep(0.01)
        assert await follower.state() == {"a": b"1"}


async def test_before_there_is_a_cluster_there_is_nothing_to_keep() -> None:
    """Snapshots, compaction and reconfiguration raise `NotReady` before a cluster exists."""
    node = RaftNode(
        RaftConfig(node_id=1, listen_address="127.0.0.1:0"),
        KeyValueStateMachine(),
        ["127.0.0.1:1"],
    )
    async with node:
        for ask in (node.snapshot, node.compact, node.reconfigure):
            with pytest.raises(NotReady):
                await ask()
