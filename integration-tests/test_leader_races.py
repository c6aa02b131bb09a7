"""Processes race for one lease in a directory, while they are killed and paused.

Fencing tokens must increase with each new leader. The register must reject an earlier leader's
writes, although leaders check only the store's response.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from conveyor_control import (
    DirectoryStore,
    Fenced,
    FencedRegister,
    LeaderLeaseConfig,
    LeaderLeaseManager,
    LeaderLeaseStore,
    NodeId,
    StoreError,
)

LEADERS_MIN = 3
RHYTHM = LeaderLeaseConfig(ttl=1.0, renew_interval=0.3)


async def take_part(directory: str, node: str) -> None:
    """Compete for the lease and write while leading; print each version and token."""
    store = DirectoryStore(directory)
    leases = LeaderLeaseStore(store, int(RHYTHM.ttl * 1000))
    manager = LeaderLeaseManager(leases, NodeId(int(node)), RHYTHM)
    taking_part = manager.spawn(asyncio.Event())
    register = FencedRegister(store, "register")
    token = 0
    while not taking_part.done():
        token = manager.token() or token
        if token:
            # A deposed leader keeps writing, as if it had not noticed.
            try:
                version = await register.write(token, node.encode())
                print(version, token, flush=True)
            except Fenced:
                token = 0
            except StoreError:
                continue
        await asyncio.sleep(0.02)
    await taking_part


class Life(NamedTuple):
    """The versions that one process wrote, with their tokens."""

    node: int
    said: list[tuple[int, int]]


class Race:
    """The competing processes, each with an output file."""

    def __init__(self, folder: Path, count: int) -> None:
        self.folder = folder
        self.store = folder / "store"
        self.lives = itertools.count()
        self.running = {node: self.start(node) for node in range(1, count + 1)}

    def start(self, node: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, __file__, str(self.store), str(node)]
        with (self.folder / f"said-{next(self.lives)}-{node}").open("wb") as file:
            return subprocess.Popen(command, stdout=file)

    def harm(self, chance: random.Random) -> None:
        """Kill and restart a process, or pause it, possibly for longer than a lease."""
        newest = max(self.said(), key=lambda life: max(life.said, default=(0, 0)))
        leader = [newest.node] * len(self.running)
        node = chance.choice(sorted(self.running) + leader)
        victim = self.running[node]
        assert victim.poll() is None, "a process has ended by itself"
        if chance.random() < 0.4:
            victim.kill()
            victim.wait()
            self.running[node] = self.start(node)
        else:
            victim.send_signal(signal.SIGSTOP)
            time.sleep(chance.uniform(0.1, 1.5 * RHYTHM.ttl))
            victim.send_signal(signal.SIGCONT)

    def said(self) -> list[Life]:
        """Return each process's writes so far."""
        lives = []
        for file in self.folder.glob("said-*"):
            lines = file.read_text().rpartition("\n")[0].splitlines()
            writes = [(int(version), int(token)) for version, token in map(str.split, lines)]
            lives.append(Life(int(file.name.rpartition("-")[2]), writes))
        return lives

    def leaders(self) -> int:
        """Return the number of leaders so far."""
        return len({token for life in self.said() for _, token in life.said})

    def end(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()


async def leases_of(store: DirectoryStore) -> list[tuple[int, str]]:
    """Return the token and the incarnation of each lease that is still there, in order."""
    leases = LeaderLeaseStore(store, 1_000)
    keys = await store.list("control/leader-lease/")
    found = [await leases.load_seq(int(Path(key).stem[1:])) for key in keys]
    return [(lease.token, lease.incarnation) for lease in found if lease]


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "seconds"), [(6, 6.0), pytest.param(16, 60.0, marks=pytest.mark.long)]
)
def test_tokens_rise_and_no_earlier_leader_writes(
    tmp_path: Path, count: int, seconds: float
) -> None:
    seed = random.randrange(10**6)
    print(f"seed {seed}")
    chance = random.Random(seed)
    race = Race(tmp_path, count)
    try:
        while not race.leaders():  # on a busy machine it takes them a while to start
            time.sleep(0.1)
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline or race.leaders() < LEADERS_MIN:
            time.sleep(chance.uniform(0, 0.3))
            race.harm(chance)
    finally:
        race.end()

    said = race.said()
    leases = asyncio.run(leases_of(DirectoryStore(race.store)))
    for (before, former), (after, latter) in itertools.pairwise(leases):
        assert after > before if latter != former else after >= before

    writes = sorted(write for life in said for write in life.said)
    versions = [version for version, _ in writes]
    tokens = [token for _, token in writes]
    assert len(versions) == len(set(versions)), "two were told that they wrote one version"
    assert tokens == sorted(tokens), "an earlier leader has written after a later one"
    owners = [{token for _, token in life.said} for life in said]
    assert sum(map(len, owners)) == len(set().union(*owners)), "two processes had one token"
    print(f"{len(writes)} writes by {len(set(tokens))} leaders")


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(take_part(*sys.argv[1:]))
