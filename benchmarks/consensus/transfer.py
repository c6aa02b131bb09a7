"""Transfer a large snapshot to a lagging node while the cluster accepts writes.

The state consists of immutable 1 MiB files on disk, so neither end should need memory for it. The
benchmark measures the transfer rate (from the node's start until it has applied the snapshot), the
latency of writes, and the peak memory of both ends. The baseline is the latency without a transfer.
"""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import sys
import time
from pathlib import Path
from typing import Any, BinaryIO

from consensus.processes import Cluster, say
from consensus.rows import row, summary
from conveyor_raft import RaftConfig, RaftNode

BLOB_BYTES = 1024 * 1024
WRITERS = 8
PAUSE_SECONDS = 0.02


class Blobs:
    """A state of numbered files. A command is a file number, or empty for a small write."""

    def __init__(self, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self.folder = folder
        self.state: tuple[int, ...] = ()
        self.restored = 0.0

    def apply(self, entry: Any) -> int:
        if entry.command:
            number = int(entry.command)
            (self.folder / str(number)).write_bytes(random.Random(number).randbytes(BLOB_BYTES))
            self.state = (*self.state, number)
        return len(self.state)

    def snapshot(self) -> Any:
        numbers = self.state

        def write(file: BinaryIO) -> None:
            for number in numbers:
                file.write(number.to_bytes(8, "little"))
                file.write((self.folder / str(number)).read_bytes())

        return write

    def restore(self, data: bytes) -> None:
        raise AssertionError("snapshots must be restored from a file")

    def restore_from(self, file: BinaryIO) -> None:
        numbers = []
        while head := file.read(8):
            number = int.from_bytes(head, "little")
            (self.folder / str(number)).write_bytes(file.read(BLOB_BYTES))
            numbers.append(number)
        self.state = tuple(numbers)
        self.restored = time.monotonic()

    def encode_command(self, command: bytes) -> bytes:
        return command

    def decode_command(self, data: bytes) -> bytes:
        return data


async def serve(number: int, addresses: list[str], folder: Path) -> None:
    """Run one node until its standard input ends."""
    config = RaftConfig(
        node_id=number,
        data_dir=folder / str(number),
        listen_address=addresses[number - 1],
        election_timeout_min_ms=1000,
        election_timeout_max_ms=2000,
        heartbeat_interval_ms=200,
        propose_timeout_ms=30_000,
        snapshot_interval_entries=500,
        snapshot_trailing_entries=0,
        snapshot_spared_entries=1,
    )
    machine = Blobs(folder / f"{number}-state")
    async with RaftNode(config, machine, addresses) as node:
        say({"ready": number})
        while line := await asyncio.to_thread(sys.stdin.readline):
            match json.loads(line):
                case ["leads"]:
                    say({"leads": node.is_leader})
                case ["fill", count]:
                    for blob in range(count):
                        await node.propose(b"%d" % blob)
                    while node.status().snapshot_index < count:
                        await node.propose_many([b""] * 50)
                    say({})
                case ["memory"]:
                    say({"bytes": _peak_bytes()})
                case ["restored"]:
                    say({"restored": machine.restored})
                case ["write", seconds]:
                    say(await _write(node, seconds))


async def _write(node: Any, seconds: float) -> dict[str, float]:
    latencies: list[float] = []
    until = time.perf_counter() + seconds

    async def writer() -> None:
        while (begin := time.perf_counter()) < until:
            await node.propose(b"")
            latencies.append(time.perf_counter() - begin)
            await asyncio.sleep(PAUSE_SECONDS)

    async with asyncio.TaskGroup() as group:
        for _ in range(WRITERS):
            group.create_task(writer())
    return summary(latencies, seconds)


def _peak_bytes() -> int:
    """Return this process's peak resident memory, and reset the peak."""
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            peak = int(line.split()[1]) * 1024
    Path("/proc/self/clear_refs").write_text("5")
    return peak


def run(megabytes: int) -> list[dict[str, Any]]:
    """Fill two nodes of three, start the third, and measure; return the rows."""
    cluster = Cluster("transfer")
    try:
        leader = cluster.leader()
        late = next(node for node in cluster.nodes.values() if node is not leader)
        late.stop()
        leader.ask("fill", megabytes)
        leader.ask("memory")
        quiet = leader.ask("write", 10)
        begin = time.monotonic()
        late = cluster.restart(late.number)
        late.ask("memory")
        busy = leader.ask("write", 10)
        restored = late.ask("restored")["restored"]
        while not restored:
            time.sleep(0.1)
            restored = late.ask("restored")["restored"]
        growth = [node.ask("memory")["bytes"] / 2**20 for node in (leader, late)]
    finally:
        cluster.close()
    case = f"snapshot of {megabytes:,} MiB to a follower while writing"
    return [
        row(case, "rate", "MiB/s", [megabytes / (restored - begin)]),
        row(case, "p50 of writes", "ms", [busy["p50"]], quiet["p50"]),
        row(case, "p99 of writes", "ms", [busy["p99"]], quiet["p99"]),
        row(case, "peak memory, sender", "MiB", [growth[0]]),
        row(case, "peak memory, receiver", "MiB", [growth[1]]),
    ]
