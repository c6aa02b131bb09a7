"""Recovery converts a data directory to a single-node cluster atomically, in place."""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
from pathlib import Path

import pytest

from conveyor_raft import KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.offline.directory import read_directory
from conveyor_raft.offline.recovery import recover
from conveyor_raft.offline.verification import verify_directory
from conveyor_raft.storage.database import database_path

STEPS = {"os.link", "os.mkdir", "os.rename", "os.remove", "os.rmdir"}
KILLED = 9


def keys(path: Path) -> int:
    """Start the node alone, and return its number of keys."""

    async def live() -> int:
        config = RaftConfig(node_id=3, data_dir=path)
        async with RaftNode(config, KeyValueStateMachine()) as node:
            return len(await node.state())

    return asyncio.run(live())


def tidy(path: Path) -> None:
    """Delete unused databases, so that every recovery has the same number of steps."""
    counts = database_path(path, asyncio.run(read_directory(path)).record.database).name
    for found in path.glob("raft*.db*"):
        if not found.name.startswith(counts):
            found.unlink()


def recover_until(path: Path, last: int) -> bool:
    """Recover in a process that dies before step `last`; return whether it died."""
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == KILLED
    steps = itertools.count()
    begun = False

    def count(event: str, _: object) -> None:
        nonlocal begun
        begun = begun or event == "shutil.copytree"
        if begun and event in STEPS and next(steps) == last:
            os._exit(KILLED)

    sys.addaudithook(count)
    try:
        asyncio.run(recover(path))
    finally:
        os._exit(0 if sys.exc_info()[0] is None else 1)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("within", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_kill_at_any_step_loses_nothing(left: Path, *, within: bool) -> None:
    """After a kill at any step, the node starts with all its data, in either cluster."""
    if within:  # This blocks the creation of a sibling directory.
        left.with_name(f"{left.name}.recovering").touch()
    lives = [asyncio.run(read_directory(left)).stored.cluster_id]
    for step in itertools.count():
        killed = recover_until(left, step)
        assert all(one.verdict != "damaged" for one in asyncio.run(verify_directory(left)))
        lives.append(asyncio.run(read_directory(left)).stored.cluster_id)
        assert keys(left) == 60
        tidy(left)
        if not killed:
            break
    changes = [old != new for old, new in itertools.pairwise(lives)]
    assert changes == sorted(changes)
    assert changes.count(True) > 1
    assert changes.count(False) > 1
    kept = left if within else left.parent
    assert len(list(kept.glob("*before-recover-*"))) > 1
