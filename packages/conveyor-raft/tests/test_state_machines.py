"""The required and optional methods of a state machine, on real nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from conveyor_raft import (
    CommandRejected,
    Entry,
    InvariantViolation,
    NodeStopped,
    RaftConfig,
    RaftNode,
    UnknownOutcome,
)
from conveyor_raft.testing import memory_cluster, wait_for_leader

pytestmark = pytest.mark.asyncio


class Counter:
    """A minimal machine with three methods and a state, whose commands are plain numbers."""

    def __init__(self) -> None:
        self.state = 0

    def apply(self, entry: Entry[int]) -> int:
        if entry.command < 0:
            raise CommandRejected("negative", "it only counts up")
        self.state += entry.command
        return self.state

    def snapshot(self) -> bytes:
        return str(self.state).encode()

    def restore(self, data: bytes) -> None:
        self.state = int(data)


class BatchCounter(Counter):
    """A counter that applies batches and records their sizes."""

    def __init__(self) -> None:
        super().__init__()
        self.batches: list[int] = []

    def apply_batch(self, entries: Sequence[Entry[int]]) -> list[int | CommandRejected]:
        self.batches.append(len(entries))
        results: list[int | CommandRejected] = []
        for entry in entries:
            try:
                results.append(self.apply(entry))
            except CommandRejected as refusal:
                results.append(refusal)
        return results


@pytest.mark.long
async def test_three_methods_are_enough_in_memory() -> None:
    """A machine without a codec replicates commands, results and rejections to all nodes."""
    async with memory_cluster(3, Counter) as nodes:
        leader = await wait_for_leader(nodes)
        assert await leader.propose(5) == 5
        with pytest.raises(CommandRejected, match="only counts up"):
            await leader.propose(-1)
        with pytest.raises(ValueError, match="not a plain value"):
            await leader.propose(object())  # type: ignore[arg-type]
        for node in nodes:
            await node.wait_applied(leader.commit_index, 10)
            assert await node.state() == 5


async def test_three_methods_are_enough_on_disk(tmp_path: Path) -> None:
    """A minimal machine recovers from the log and from a snapshot."""
    config = RaftConfig(node_id=1, data_dir=tmp_path, snapshot_interval_entries=30)
    for run in range(1, 4):
        async with RaftNode(config, Counter()) as node:
            await node.propose_many([1] * 40)
            assert await node.state() == 40 * run


async def test_a_snapshot_that_is_not_restored_is_named_with_what_to_do(tmp_path: Path) -> None:
    """A failed restore names the snapshot's index, the machine's error and the fix."""
    config = RaftConfig(node_id=1, data_dir=tmp_path)
    async with RaftNode(config, Counter()) as node:
        await node.propose(1)
        index = await node.snapshot()
    picky = Counter()
    picky.restore = lambda data: [].index(data)  # type: ignore[method-assign, arg-type]
    with pytest.raises(InvariantViolation, match=rf"index {index} \(ValueError.*fix `restore`"):
        await RaftNode(config, picky).start()
    async with RaftNode(config, Counter()) as node:
        assert await node.state() == 1


@pytest.mark.long
async def test_batches_give_each_proposer_its_own_outcome() -> None:
    """Batched results and rejections reach the right proposers, also among session commands."""
    async with memory_cluster(3, BatchCounter) as nodes:
        leader = await wait_for_leader(nodes)
        async with leader.session() as session:
            futures = [leader.propose_nowait(1) for _ in range(300)]
            inside = asyncio.create_task(session.propose(1000))
            refused = leader.propose_nowait(-1)
            assert await asyncio.gather(*futures) == list(range(1, 301))
            assert await inside == 1300
            with pytest.raises(CommandRejected):
                await refused
        machine = leader._life.state_machine.inner
        assert isinstance(machine, BatchCounter)
        assert 1 < max(machine.batches) <= 256
        assert sum(machine.batches) == 301


class Miscounting(BatchCounter):
    def apply_batch(self, entries: Sequence[Entry[int]]) -> list[int | CommandRejected]:
        return super().apply_batch(entries)[1:]


async def test_a_batch_without_a_result_for_each_stops_the_node() -> None:
    """A batch with too few results stops the node, because they cannot be matched to entries."""
    node = RaftNode(RaftConfig(node_id=1), Miscounting())
    await node.start()
    with pytest.raises(UnknownOutcome, match="0 results for 1 entries"):
        await node.propose(1)
    with pytest.raises(NodeStopped, match="failed at entries 3 to 3"):
        await node.wait_stopped()
    await node.shutdown()
