"""A fixture with the data directory of a stopped node."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.backup.backups import Backups


@pytest.fixture
def left(tmp_path: Path) -> Path:
    """A cleanly stopped node with 60 keys, a snapshot in mid-log and one backup."""
    path = tmp_path / "node"

    async def live() -> None:
        config = RaftConfig(node_id=3, data_dir=path)
        async with RaftNode(config, KeyValueStateMachine()) as node:
            for number in range(30):
                await node.propose(KeyValueCommand.put(f"k{number}", b"x" * 100))
            await node.compact(keep=5)
            await Backups(node).create("half of it")
            for number in range(30, 60):
                await node.propose(KeyValueCommand.put(f"k{number}", b"x" * 100))

    asyncio.run(live())
    return path
