"""Three processes take checkpoints continuously, and are killed in turn.

`CONVEYOR_KILL_SECONDS` sets the duration; 15 s is enough to kill each one, including the leader.
The processes run this file: `python test_killed_processes.py DIRECTORY NODE ADDRESS...`.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from conveyor_control import (
    CheckpointDecisionStore,
    Decision,
    DirectoryStore,
    GossipConfig,
    GossipNode,
    GossipSettings,
    LeaderLeaseStore,
    NodeId,
    NodeInfo,
    RotationLimits,
    Verdict,
)
from conveyor_control.testing.checkpoints import Checkpoints
from conveyor_control.testing.counting_node import CountingNode, CountingSettings

SETTINGS = CountingSettings(
    rotation=RotationLimits(gone_seconds=30.0, quiet_seconds=0.5),
    patience=5.0,
)
RECOVERY_SECONDS = 90.0
"""Allows for a machine that is busy with other tests; an idle one needs 2 to 3 s."""


async def take_part(directory: str, number: str, *addresses: str) -> None:
    """Run one node, and print the outcome of each epoch."""
    node = NodeId(int(number))
    gossip = GossipNode(
        NodeInfo(node),
        GossipConfig(
            listen=addresses[node - 1],
            seeds=addresses,
            generation_file=Path(directory, f"generation-{node}"),
            settings=GossipSettings(interval=0.1),
        ),
    )
    counting = CountingNode(
        gossip,
        DirectoryStore(Path(directory, "store")),
        SETTINGS,
        told=lambda epoch, committed: print(
            epoch, int(committed), counting.controller.current_leader(), int(counting.leads())
        ),
    )
    await gossip.start()
    await counting.controller.start_barrier_server("127.0.0.1:0")
    await counting.run()


class Told(NamedTuple):
    """The outcomes that one run of a node saw, as `(epoch, committed)` pairs in order."""

    node: int
    outcomes: list[tuple[int, bool]]
    leader: str = ""
    """The last leader that the node knew."""
    leads: bool = False


class Processes:
    """Three nodes. Each run of a node writes its output to its own file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.store = DirectoryStore(folder / "store")
        self.addresses = list(free_addresses(3))
        self.lives = itertools.count()
        self.running = {node: self.start(node) for node in (1, 2, 3)}

    def start(self, node: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, __file__, str(self.folder), str(node), *self.addresses]
        with (self.folder / f"told-{next(self.lives):04}-{node}").open("wb") as file:
            return subprocess.Popen(command, stdout=file)

    def replace(self, node: int, *, when_another_leads: bool = False) -> None:
        """Kill a process, restart it, and wait until all nodes commit again."""
        victim, newest = self.running[node], self.newest()
        assert victim.poll() is None, f"node {node} has ended by itself"
        victim.kill()
        victim.wait()
        if when_another_leads:
            wait_until(lambda: self.leader() != node, f"nobody follows node {node}")
        self.running[node] = self.start(node)
        what = f"no checkpoints after epoch {newest}, when node {node} was killed"
        wait_until(lambda: self.all_commit(newest), what)
        wait_until(self.agree, "they do not agree on a leader")

    def told(self) -> list[Told]:
        found = []
        for file in sorted(self.folder.glob("told-*")):
            lines = [line.split() for line in file.read_text().rpartition("\n")[0].splitlines()]
            outcomes = [(int(epoch), committed == "1") for epoch, committed, _, _ in lines]
            _, _, leader, leads = lines[-1] if lines else ("", "", "", "")
            node = int(file.name.rpartition("-")[2])
            found.append(Told(node, outcomes, leader, leads == "1"))
        return found

    def all_commit(self, after: int) -> bool:
        """Return whether every running node has seen five commits after an epoch."""
        latest = {life.node: life.outcomes for life in self.told()}
        return all(
            sum(committed for epoch, committed in outcomes if epoch > after) >= 5
            for outcomes in latest.values()
        )

    def agree(self) -> bool:
        """Return whether the running nodes name one leader, and only that node claims to lead."""
        latest = {life.node: life for life in self.told()}
        leading = [str(node) for node, life in latest.items() if life.leads]
        return len(leading) == 1 and {life.leader for life in latest.values()} == {*leading}

    def newest(self) -> int:
        """Return the newest epoch whose outcome any node knows."""
        return max((epoch for life in self.told() for epoch, _ in life.outcomes), default=0)

    def leader(self) -> int:
        lease = asyncio.run(LeaderLeaseStore(self.store, 5_000).load())
        assert lease is not None
        return lease.owner

    def end(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()


def free_addresses(count: int) -> Iterator[str]:
    """Yield unused loopback addresses."""
    with ExitStack() as stack:
        for _ in range(count):
            one = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            one.bind(("127.0.0.1", 0))
            yield f"127.0.0.1:{one.getsockname()[1]}"


def wait_until(test: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + RECOVERY_SECONDS
    while not test():
        assert time.monotonic() < end, what
        time.sleep(0.05)


async def check(processes: Processes) -> int:
    """Check the nodes' outcomes against the store, and return the number of commits."""
    decisions = CheckpointDecisionStore(processes.store, timeout=0)

    async def is_committed(epoch: int) -> bool:
        return (await decisions.wait(epoch, abort=Decision(epoch, Verdict.Abort))).committed

    outcomes = [outcome for life in processes.told() for outcome in life.outcomes]
    for epoch, committed in set(outcomes):
        assert await is_committed(epoch) is committed, f"epoch {epoch} ended in two ways"
    assert await Checkpoints(processes.store).check(SETTINGS.vnodes, is_committed) > 0
    return sum(committed for _, committed in set(outcomes))


@pytest.mark.processes
@pytest.mark.long
@pytest.mark.slow
@pytest.mark.timeout(float(os.environ.get("CONVEYOR_KILL_SECONDS", "8")) + 300)
def test_epochs_go_on_whoever_is_killed_and_end_in_one_way(tmp_path: Path) -> None:
    seconds = float(os.environ.get("CONVEYOR_KILL_SECONDS", "8"))
    processes = Processes(tmp_path)
    kills = leaders = 0
    try:
        wait_until(lambda: processes.all_commit(0), "no checkpoints are taken")
        began = time.monotonic()
        while kills < 4 or time.monotonic() - began < seconds:
            leader = processes.leader()
            victim = kills % 4 or leader
            processes.replace(victim, when_another_leads=kills % 4 == 0)
            kills, leaders = kills + 1, leaders + (victim == leader)
    finally:
        processes.end()
    for life in processes.told():
        epochs = [epoch for epoch, _ in life.outcomes]
        assert epochs == sorted(set(epochs)), f"epochs of node {life.node} went back"
    committed = asyncio.run(check(processes))
    print(f"{committed} epochs committed, {kills} processes killed, {leaders} of them led")


if __name__ == "__main__":
    asyncio.run(take_part(*sys.argv[1:]))
