"""Whole nodes whose disks fill up, stall or lose data."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from conveyor_raft import (
    Busy,
    Corrupt,
    KeyValueCommand,
    KeyValueStateMachine,
    RaftConfig,
    RaftEvent,
    RaftNode,
)
from conveyor_raft.core.output import Write
from conveyor_raft.errors import DiskFull
from conveyor_raft.offline.verification import verify_directory
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.memory import MemoryLogStorage
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.testing.cluster import wait_for_leader
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put
ADDRESSES = {n: f"memory:{n}" for n in (1, 2, 3)}


class HinderedStorage(MemoryLogStorage):
    """A storage whose writes fail while `full` is set, and block while `flows` is clear."""

    def __init__(self) -> None:
        super().__init__()
        self.full = False
        self.flows = asyncio.Event()
        self.flows.set()

    async def write(self, write: Write) -> None:
        """Write, unless the disk is stalled or full."""
        await self.flows.wait()
        if self.full:
            raise DiskFull("no space is left")
        await super().write(write)


@asynccontextmanager
async def cluster(
    make: Callable[[int], LogStorage], **settings: Any
) -> AsyncIterator[list[RaftNode]]:
    """Yield three in-memory nodes with the given storages."""
    network = MemoryNetwork()
    async with AsyncExitStack() as stack:
        nodes = []
        for n, address in ADDRESSES.items():
            config = RaftConfig(
                node_id=n,
                election_timeout_min_ms=500,
                election_timeout_max_ms=1000,
                **settings,
            )
            transport = MemoryTransport(network, address)
            node = RaftNode(
                config, KeyValueStateMachine(), ADDRESSES, storage=make(n), transport=transport
            )
            nodes.append(await stack.enter_async_context(node))
        yield nodes


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.01)


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["full", "stalled"])
async def test_a_leader_that_cannot_write_hands_over(trouble: str) -> None:
    """The other nodes continue without loss, and the old leader catches up after recovery."""
    storages = {n: HinderedStorage() for n in ADDRESSES}
    async with cluster(lambda n: storages[n], disk_stall_timeout_ms=100) as nodes:
        old = await wait_for_leader(nodes, 60)
        await old.propose(put("before", b"1"))
        storage = storages[old.node_id]
        if trouble == "full":
            storage.full = True
        else:
            storage.flows.clear()
        waiting = old.propose_nowait(put("during", b"1"))
        others = [node for node in nodes if node is not old]
        await until(lambda: any(node.is_leader for node in others) and not old.is_leader)
        new = await wait_for_leader(others, 60)
        await new.propose(put("after", b"1"))
        assert await new.read(dict) == {"before": b"1", "during": b"1", "after": b"1"}
        assert old.events.counts["E4003"] >= 1
        storage.full = False
        storage.flows.set()
        await old.wait_applied(new.commit_index, 60)
        assert await old.state() == await new.state()
        waiting.cancel()


async def test_a_full_disk_refuses_commands_and_goes_on_reading() -> None:
    """A single node with a full disk serves reads, and resumes writes when there is space."""
    storage = HinderedStorage()
    config = RaftConfig(node_id=1, disk_stall_timeout_ms=100)
    async with RaftNode(config, KeyValueStateMachine(), storage=storage) as node:
        await node.propose(put("a", b"1"))
        storage.full = True
        waiting = node.propose_nowait(put("b", b"2"))
        await until(lambda: node.events.counts["E4003"])
        with pytest.raises(Busy, match="no space is left"):
            await node.propose(put("c", b"3"))
        assert await node.read(dict) == {"a": b"1"}
        storage.full = False
        await waiting
        await until(lambda: not node.status().disk_obstacle)
        await node.propose(put("c", b"3"))
        assert await node.state() == {"a": b"1", "b": b"2", "c": b"3"}


class ToldStorage(SQLiteLogStorage):
    """A storage that signals when it has cleared its suspicion, after the node reports that."""

    trusted = False

    async def trust(self) -> None:
        await super().trust()
        self.trusted = True


@pytest.mark.long
@pytest.mark.parametrize("damage", ["a row", "the database", "one vote file", "copied"])
async def test_a_damaged_disk_recovers_from_the_others(tmp_path: Path, damage: str) -> None:
    """A damaged node starts as suspect, catches up, and then clears the suspicion on disk."""
    async with cluster(lambda n: SQLiteLogStorage(tmp_path / f"n{n}")) as nodes:
        leader = await wait_for_leader(nodes, 60)
        for n in range(20):
            await leader.propose(put(f"{n}", b"x" * 3000))
    harm(tmp_path / "n3", damage)
    storages = {n: ToldStorage(tmp_path / f"n{n}") for n in ADDRESSES}
    async with cluster(storages.__getitem__) as nodes:
        third = nodes[2]
        assert third.events.counts["E4001"] == (damage != "one vote file")
        leader = await wait_for_leader(nodes, 60)
        await leader.propose(put("on", b"1"))
        await third.wait_applied(leader.commit_index, 60)
        await until(lambda: not third.status().suspect)
        assert await third.state() == await leader.state()
        assert len(await third.state()) == 21
        await until(lambda: storages[3].trusted or damage == "one vote file")
    storage = SQLiteLogStorage(tmp_path / "n3")
    stored = await storage.open(3)
    assert not stored.suspicion
    await storage.close()


async def test_a_cluster_of_one_does_not_start_with_less_than_it_promised(tmp_path: Path) -> None:
    """A single node starts from a copied directory, but not after data loss."""
    config = RaftConfig(node_id=1, data_dir=tmp_path / "n3")
    async with RaftNode(config, KeyValueStateMachine()) as node:
        for n in range(10):
            await node.propose(put(f"{n}", b"x"))
    harm(tmp_path / "n3", "copied")
    async with RaftNode(config, KeyValueStateMachine()) as node:
        assert len(await node.state()) == 10
        assert not node.status().suspect
    harm(tmp_path / "n3", "the database")
    for _ in range(2):
        with pytest.raises(Corrupt, match="restore a backup"):
            await RaftNode(config, KeyValueStateMachine()).start()


@pytest.mark.long
async def test_a_cluster_whose_disks_were_all_copied_goes_on_if_told_so(tmp_path: Path) -> None:
    """If all disks were copied, no node votes until `accept_copied_data` is set."""
    async with cluster(lambda n: SQLiteLogStorage(tmp_path / f"n{n}")) as nodes:
        leader = await wait_for_leader(nodes, 60)
        await leader.propose(put("a", b"1"))
    for n in ADDRESSES:
        harm(tmp_path / f"n{n}", "copied")
    notes = [one for one in await verify_directory(tmp_path / "n1") if one.verdict != "ok"]
    assert [(one.part, one.verdict) for one in notes] == [("place", "note")]
    assert "accept_copied_data" in notes[0].detail
    async with cluster(lambda n: SQLiteLogStorage(tmp_path / f"n{n}")) as nodes:
        for node in nodes:
            suspect = next(e for e in node.events.recent() if e.event is RaftEvent.SUSPECT)
            assert "accept_copied_data" in suspect.message
            await until(lambda node=node: "accept_copied_data" in node.status().suspicion)
    storages = {n: SQLiteLogStorage(tmp_path / f"n{n}") for n in ADDRESSES}
    async with cluster(lambda n: storages[n], accept_copied_data=True) as nodes:
        leader = await wait_for_leader(nodes, 60)
        assert await leader.read(dict, timeout=30) == {"a": b"1"}
        assert not any(node.status().suspect or node.status().suspicion for node in nodes)


def harm(directory: Path, damage: str) -> None:
    database = directory / "raft.db"
    match damage:
        case "a row":
            with sqlite3.connect(database) as connection:
                ((first, frames),) = connection.execute("SELECT first, frames FROM log LIMIT 1, 1")
                damaged = frames[:-1] + bytes([frames[-1] ^ 1])
                connection.execute("UPDATE log SET frames = ? WHERE first = ?", (damaged, first))
            connection.close()
        case "the database":
            database.unlink()
        case "one vote file":
            (directory / "hard.0").write_bytes(b"")
        case "copied":
            for name in ("hard.0", "hard.1"):
                content = (directory / name).read_bytes()
                (directory / name).rename(directory / f"{name}.old")
                (directory / name).write_bytes(content)
