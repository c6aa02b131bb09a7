"""Snapshot management with a failing or slow store."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_raft import (
    KeyValueCommand,
    KeyValueStateMachine,
    MemoryLogStorage,
    RaftConfig,
    RaftNode,
    ShuttingDown,
)
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.errors import Failed
from conveyor_raft.machines.snapshotting import Captured
from conveyor_raft.runtime import snapshot_manager as snapshot_keeper
from conveyor_raft.storage.snapshots import MemorySnapshots

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put


class FullSnapshots(MemorySnapshots):
    """A snapshot store that is out of space until `full` is False."""

    full = True

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        if self.full:
            raise Failed("no space left on device")
        await super().put(meta, captured)


async def test_a_snapshot_that_cannot_be_stored_changes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A failed snapshot keeps the log and the node intact, and is retried later."""
    monkeypatch.setattr(snapshot_keeper, "_RETRY_SECONDS", 0.0)
    storage = MemoryLogStorage()
    storage.snapshots = store = FullSnapshots()
    config = RaftConfig(node_id=1, snapshot_interval_entries=20, snapshot_trailing_entries=0)
    async with RaftNode(config, KeyValueStateMachine(), [], storage=storage) as node:
        await node.propose_many([put(f"k{n}", b"x") for n in range(50)])
        async with asyncio.timeout(5):
            while not node.statistics().get("snapshots_failed"):
                await node.propose(put("more", b"x"))
        assert node.status().snapshot_index == 0
        assert node.statistics()["log_entries"] > 50
        assert len(await node.state()) >= 50
        store.full = False
        async with asyncio.timeout(5):
            while not node.status().snapshot_index:
                await node.propose(put("more", b"x"))
                await asyncio.sleep(0)


class Texts(KeyValueStateMachine):
    """A machine whose snapshot is a string, which would normally fail after 10,000 entries."""

    def snapshot(self) -> Captured:
        return "text"  # type: ignore[return-value]


async def test_a_state_machine_without_a_snapshot_is_told_what_to_return() -> None:
    """A snapshot of the wrong type stops the node, with an error that says what to return."""
    async with RaftNode(RaftConfig(node_id=1), Texts()) as node:
        await node.propose(put("a", b"x"))
        with pytest.raises(ShuttingDown, match=r"failed to take a snapshot at index 3 .*bytes"):
            await node.snapshot()


@pytest.mark.parametrize("ends", ["time", "bytes"])
async def test_snapshots_take_a_tenth_of_the_time_at_most(
    monkeypatch: pytest.MonkeyPatch, ends: str
) -> None:
    """After a 2 s snapshot, the next one waits for 20 s or until the log reaches its limit."""
    now = 1_000.0

    class Slow(MemorySnapshots):
        async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
            nonlocal now
            now += 2.0
            await super().put(meta, captured)

    monkeypatch.setattr(snapshot_keeper, "monotonic", lambda: now)
    storage = MemoryLogStorage()
    storage.snapshots = Slow()
    config = RaftConfig(
        node_id=1,
        snapshot_interval_entries=20,
        snapshot_interval_bytes=65_536,
        snapshot_trailing_entries=0,
    )
    async with RaftNode(config, KeyValueStateMachine(), [], storage=storage) as node:

        async def write(count: int) -> None:
            for number in range(count):
                await node.propose(put(f"k{number}", b"x"))

        async with asyncio.timeout(20):
            while not node.statistics().get("snapshots_created"):
                await write(1)
            first = node.status().snapshot_index
            now += 17.0
            await write(100)
            assert node.status().snapshot_index == first
            if ends == "time":
                now += 2.0
            else:
                await node.propose(put("large", bytes(70_000)))
            while node.status().snapshot_index == first:
                await write(1)
