"""Large snapshots are captured between entries, and written and read in a thread."""

from __future__ import annotations

import asyncio
import random
import threading
from pathlib import Path
from typing import Any, BinaryIO

import pytest

from conveyor_raft import Entry, RaftConfig, RaftNode
from conveyor_raft.machines.sessions import OpenSession, SessionLayer
from conveyor_raft.machines.snapshotting import restore_bytes, snapshot_bytes
from conveyor_raft.testing import Workload, simulate


class Lines:
    """A state machine of immutable lines, whose snapshots are files."""

    def __init__(self) -> None:
        self.state: tuple[bytes, ...] = ()
        self.threads: set[int] = set()
        self.gate = threading.Event()
        self.gate.set()

    def apply(self, entry: Entry[bytes]) -> int:
        self.state = (*self.state, entry.command)
        return len(self.state)

    def snapshot(self) -> Any:
        lines = self.state

        def write(file: BinaryIO) -> None:
            self.threads.add(threading.get_ident())
            self.gate.wait(20)
            for line in lines:
                file.write(line + b"\n")

        return write

    def restore(self, data: bytes) -> None:
        raise AssertionError("it is given a file")

    def restore_from(self, file: BinaryIO) -> None:
        self.threads.add(threading.get_ident())
        self.state = tuple(line.rstrip(b"\n") for line in file)

    def encode_command(self, command: bytes) -> bytes:
        return command

    def decode_command(self, data: bytes) -> bytes:
        return data


def test_sessions_travel_with_a_snapshot_that_is_a_file() -> None:
    """A file snapshot stores the session table before the machine's state."""
    layer = SessionLayer[bytes, int, tuple[bytes, ...]](Lines())
    layer.apply(Entry(1, 1, 5, OpenSession(60_000)))
    layer.apply(Entry(2, 1, 6, b"a line"))
    data = snapshot_bytes(layer.snapshot())
    other = SessionLayer[bytes, int, tuple[bytes, ...]](Lines())
    restore_bytes(other, data)
    assert other.state == (b"a line",)
    assert len(other) == 1
    assert snapshot_bytes(other.snapshot()) == data
    again = SessionLayer[bytes, int, tuple[bytes, ...]](Lines())
    again.restore(data)
    assert again.state == (b"a line",)


def test_a_machine_of_bytes_has_no_file() -> None:
    """The layer offers `restore_from` only if what it wraps does."""

    class Plain:
        state = b""

        def snapshot(self) -> bytes:
            return self.state

        def restore(self, data: bytes) -> None:
            self.state = data

    layer = SessionLayer[Any, Any, Any](Plain())  # type: ignore[arg-type]
    assert layer.restore_from is None
    restore_bytes(layer, snapshot_bytes(layer.snapshot()) + b"state")
    assert layer.state == b"state"


@pytest.mark.long
def test_a_machine_of_files_runs_in_the_simulator() -> None:
    """A machine with file snapshots passes the simulator's crashes."""

    class Growing(Workload):
        def machine(self) -> Lines:
            return Lines()

        def command(self, rng: random.Random, number: int) -> bytes:
            return b"%d" % rng.randrange(1000)

    counts = simulate(Growing(), seeds=range(6), events=2_000)
    assert counts["snapshots_accepted"]


@pytest.mark.asyncio
async def test_entries_are_applied_while_a_snapshot_is_written(tmp_path: Path) -> None:
    """The node keeps applying while a thread writes the snapshot, which a restart then loads."""
    config = RaftConfig(
        node_id=1, data_dir=tmp_path, snapshot_interval_entries=20, snapshot_trailing_entries=0
    )
    machine = Lines()
    machine.gate.clear()
    async with RaftNode(config, machine, []) as node, asyncio.timeout(20):
        await node.propose_many([b"early"] * 50)
        while not machine.threads:
            await node.propose(b"meanwhile")
        assert await node.propose(b"late") == len(machine.state)
        assert node.status().snapshot_index == 0
        machine.gate.set()
        while not node.status().snapshot_index:
            await node.propose(b"later")
    assert threading.get_ident() not in machine.threads
    restarted = Lines()
    async with RaftNode(config, restarted, []):
        assert restarted.state == machine.state
    assert restarted.threads
    assert threading.get_ident() not in restarted.threads


@pytest.mark.asyncio
async def test_a_snapshot_that_cannot_be_written_is_tried_later(tmp_path: Path) -> None:
    """An exception in the snapshot writer fails the snapshot, not the node."""

    class Broken(Lines):
        def snapshot(self) -> Any:
            def write(file: BinaryIO) -> None:
                raise KeyError("a mistake")

            return write

    config = RaftConfig(node_id=1, data_dir=tmp_path, snapshot_interval_entries=20)
    async with RaftNode(config, Broken(), []) as node, asyncio.timeout(20):
        await node.propose_many([b"x"] * 50)
        while not node.statistics().get("snapshots_failed"):
            await node.propose(b"y")
        assert node.status().stopped_because is None
    assert not list(tmp_path.glob("*.tmp"))
