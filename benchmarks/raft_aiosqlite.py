"""Measure what aiosqlite would cost the Raft log per commit.

    nox -s bench -- raft_aiosqlite [--rounds N] [--directory DIR] [--json FILE]

Real nodes commit 100-byte values. The variants differ only in how a statement reaches the thread of
the SQLite connection: through `DatabaseThread`, or through aiosqlite. They take turns in short
rounds, in random order, so that other load on the machine affects all of them alike. Each ratio is
the median of the rounds' ratios. A second `DatabaseThread` variant shows the measurement's noise.
The nodes of a cluster share this process and connect over loopback.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import random
import socket
import sqlite3
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Self
from unittest.mock import patch

import aiosqlite

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.storage.database_thread import DatabaseThread, Done
from conveyor_raft.testing.cluster import wait_for_leader

Node = RaftNode[Any, Any, Any]
PUT = KeyValueCommand.put("key", bytes(100))
COMMITS_PER_ROUND = 25
CASES = {"1 node, 1 client": (1, 1), "1 node, 64 clients": (1, 64), "3 nodes, 1 client": (3, 1)}


class AiosqliteThread(DatabaseThread):
    """The log's connection on aiosqlite, with one handover to its thread per append."""

    def __init__(self, database: aiosqlite.Connection) -> None:
        self._loop = asyncio.get_running_loop()
        self._database = database
        self._tasks: set[asyncio.Task[None]] = set()

    @classmethod
    async def open(cls, connect: Callable[[], sqlite3.Connection]) -> Self:
        """Open the connection."""
        thread = cls(await aiosqlite.Connection(connect, iter_chunk_size=64))
        thread._connection = thread._database._conn
        return thread

    def begin(self, statement: str, values: Sequence[object], done: Done) -> None:
        """Append to the log. This is the measured path, and uses only aiosqlite's public API."""
        self._start(self._database.execute(statement, values), done)

    def hand_over(self, function: Callable[[], Any], done: Done) -> None:
        """Run anything else, such as opening and checkpointing."""
        self._start(self._database._execute(function), done)

    async def close(self) -> None:
        """Close the connection."""
        await self._database.close()

    def _start(self, work: Any, done: Done) -> None:
        async def run() -> None:
            try:
                result = await work
            except Exception as error:
                done(None, error)
            else:
                done(result, None)

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


VARIANTS = {"shipped": DatabaseThread, "aiosqlite": AiosqliteThread, "control": DatabaseThread}


async def start_cluster(stack: AsyncExitStack, directory: Path, size: int) -> Node:
    """Start a cluster and return its leader."""
    with ExitStack() as sockets:
        bound = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(size)]
        addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in bound]
    nodes = []
    for node_id, address in enumerate(addresses, 1):
        config = RaftConfig(
            node_id=node_id,
            data_dir=directory / str(node_id),
            listen_address=address,
            election_timeout_min_ms=3_000,
            election_timeout_max_ms=6_000,
        )
        node = RaftNode(config, KeyValueStateMachine(), addresses if size > 1 else ())
        nodes.append(await stack.enter_async_context(node))
    return await wait_for_leader(nodes, 60)


async def one_round(leader: Node, clients: int) -> dict[str, float]:
    """Return the median latency and the process's CPU time per commit, in microseconds."""
    latencies: list[float] = []

    async def client() -> None:
        for _ in range(COMMITS_PER_ROUND):
            began = time.perf_counter()
            await leader.propose(PUT, timeout=60)
            latencies.append(time.perf_counter() - began)

    cpu = time.process_time()
    await asyncio.gather(*(client() for _ in range(clients)))
    cpu = time.process_time() - cpu
    return {"latency": median(latencies) * 1e6, "cpu": cpu / len(latencies) * 1e6}


async def measure(case: str, directory: Path, rounds: int) -> list[dict[str, Any]]:
    """Return the result rows of one case."""
    size, clients = CASES[case]
    samples: dict[str, list[dict[str, float]]] = {name: [] for name in VARIANTS}
    async with AsyncExitStack() as stack:
        leaders = {}
        for name, thread in VARIANTS.items():
            with patch("conveyor_raft.storage.database.DatabaseThread", thread):
                leaders[name] = await start_cluster(stack, directory / name, size)
            await one_round(leaders[name], clients)  # Warm up.
        for _ in range(rounds):
            for name in random.sample(list(VARIANTS), len(VARIANTS)):
                samples[name].append(await one_round(leaders[name], clients))
    rows = []
    for metric in ("latency", "cpu"):
        shipped = [sample[metric] for sample in samples["shipped"]]
        for name in ("aiosqlite", "control"):
            values = [sample[metric] for sample in samples[name]]
            rows.append(
                {
                    "bench": "raft_aiosqlite",
                    "case": f"{case}, {name}",
                    "metric": metric,
                    "unit": "us",
                    "median": median(values),
                    "min": min(values),
                    "max": max(values),
                    "runs": rounds,
                    "baseline": median(shipped),
                    "ratio": median(a / b for a, b in zip(values, shipped, strict=True)),
                }
            )
    return rows


def main() -> None:
    """Run every case and print its rows."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=100, help="rounds per variant (100)")
    parser.add_argument("--directory", type=Path, help="a directory on the disk to measure")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    arguments = parser.parse_args()
    logging.getLogger("conveyor_raft").setLevel(logging.ERROR)
    print(f"aiosqlite {aiosqlite.__version__}, SQLite {sqlite3.sqlite_version}")
    rows = []
    for case in CASES:
        with tempfile.TemporaryDirectory(dir=arguments.directory) as directory:
            for row in asyncio.run(measure(case, Path(directory), arguments.rounds)):
                rows.append(row)
                print(
                    "{case:30} {metric:8} {median:7.0f} us, shipped {baseline:7.0f} us,"
                    " ratio {ratio:.2f}".format(**row)
                )
    if arguments.json:
        arguments.json.write_text(json.dumps(rows, indent=2) + "\n")


if __name__ == "__main__":
    main()
