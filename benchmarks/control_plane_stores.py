"""Measure object creation in conveyor-control's stores, and leader lease failover.

    python benchmarks/control_plane_stores.py [--json FILE] [--runs 5] [--seconds 0.5]

Each store's baseline uses the same medium in the same run: obstore's local store (which does not
flush) for the directory, boto3 for S3 (both against MinIO on loopback), and bare proposals for
Raft. The baseline for failover is the bound that the lease settings guarantee.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from consensus.rows import row, save, tell
from obstore.store import LocalStore

from conveyor_control import (
    BucketStore,
    ControlStore,
    DirectoryStore,
    LeaderLeaseConfig,
    LeaderLeaseManager,
    LeaderLeaseStore,
    MemoryStore,
    NodeId,
    RaftStore,
    open_store,
)
from conveyor_raft import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.testing import memory_cluster, wait_for_leader

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration-tests"))
from harness.servers.minio import CREDENTIALS, REGION, minio

BODY = b"x" * 256
IN_FLIGHT = 8
RHYTHM = LeaderLeaseConfig(ttl=1.0, renew_interval=0.4)

Create = Callable[[str], Awaitable[Any]]
Rows = list[dict[str, Any]]


async def rate(create: Create, seconds: float) -> float:
    """Return the objects created per second, with `IN_FLIGHT` concurrent calls."""
    numbers, began = count(), time.perf_counter()
    prefix = f"run-{began}"

    async def work() -> int:
        done = 0
        while time.perf_counter() - began < seconds:
            await create(f"{prefix}/{next(numbers)}")
            done += 1
        return done

    done = await asyncio.gather(*(work() for _ in range(IN_FLIGHT)))
    return sum(done) / (time.perf_counter() - began)


def of(store: ControlStore) -> Create:
    """Return a function that creates an object in a store."""
    return lambda key: store.create(key, BODY)


@contextmanager
def s3() -> Iterator[tuple[Create, Create]]:
    """Start MinIO, and yield create functions for our store and for boto3."""
    os.environ |= CREDENTIALS
    with minio() as server, closing(server.client()) as client:
        server.make_bucket("control")

        def put(key: str) -> None:
            client.put_object(Bucket="control", Key=key, Body=BODY, IfNoneMatch="*")

        store = open_store(f"s3://control/ours?endpoint={server.endpoint}&region={REGION}")
        yield of(store), lambda key: asyncio.to_thread(put, key)


@asynccontextmanager
async def backends(folder: Path) -> AsyncIterator[dict[str, tuple[Create, Create | None]]]:
    """Yield the create functions of each backend and its baseline."""
    obstore_directory = BucketStore(LocalStore(folder / "obstore", mkdir=True))
    with s3() as (ours, boto):
        async with memory_cluster(3, KeyValueStateMachine) as nodes:
            leader = await wait_for_leader(nodes)
            yield {
                "memory": (of(MemoryStore()), None),
                "directory": (of(DirectoryStore(folder / "ours")), of(obstore_directory)),
                "S3 (MinIO)": (ours, boto),
                "three Raft nodes in one process": (
                    of(RaftStore(leader)),
                    lambda key: leader.propose(KeyValueCommand.put(key, BODY)),
                ),
            }


async def creations(folder: Path, runs: int, seconds: float) -> Rows:
    """Measure each backend and its baseline in alternating runs."""
    rows = []
    async with backends(folder) as found:
        for name, (ours, peer) in found.items():
            own, beside = [], []
            for _ in range(runs):
                own.append(await rate(ours, seconds))
                if peer is not None:
                    beside.append(await rate(peer, seconds))
            baseline = sorted(beside)[len(beside) // 2] if beside else None
            rows.append(row(name, "created", "1/s", own, baseline, bench="control"))
    return rows


async def take_over(folder: Path, *, hands_over: bool) -> float:
    """Return the seconds without a leader after the leader dies or releases the lease."""
    store = DirectoryStore(folder)
    managers = [
        LeaderLeaseManager(LeaderLeaseStore(store, 1_000), NodeId(node), RHYTHM) for node in (1, 2)
    ]
    first, second = managers
    tasks = [first.spawn(asyncio.Event())]
    await first.lease_watch().wait_for(lambda lease: lease is not None)
    tasks.append(second.spawn(asyncio.Event()))
    await second.lease_watch().wait_for(lambda lease: lease is not None)
    await asyncio.sleep(RHYTHM.renew_interval * 1.5)
    began = time.perf_counter()
    if hands_over:
        await first.release()
    else:
        tasks[0].cancel()
    await second.lease_watch().wait_for(lambda lease: lease is not None and lease.owner == 2)
    took = time.perf_counter() - began
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return took


async def leadership(folder: Path, runs: int) -> Rows:
    """Measure failover on a directory store."""
    promised = RHYTHM.renew_interval + RHYTHM.ttl * (1 + RHYTHM.clock_error)
    cases = {
        "a leader dies": (False, promised),
        "a leader hands over": (True, RHYTHM.renew_interval),
    }
    rows = []
    for number, (case, (hands_over, limit)) in enumerate(cases.items()):
        times = [
            await take_over(folder / f"{number}.{run}", hands_over=hands_over)
            for run in range(runs)
        ]
        name = f"{case} (ttl {RHYTHM.ttl:g} s, directory)"
        rows.append(row(name, "until another leads", "s", times, limit, bench="control"))
    return rows


async def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--runs", type=int, default=5, help="Runs per case (%(default)s).")
    parser.add_argument("--seconds", type=float, default=0.5, help="Run length (%(default)s).")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        rows = await creations(Path(folder), options.runs, options.seconds)
        rows += await leadership(Path(folder), options.runs)
    tell(rows)
    save(rows, options.json)


if __name__ == "__main__":
    asyncio.run(main())
