"""Measure a source with thousands of partitions on one sidecar, in real processes.

Each partition has one record. The benchmark reports the time until every position is committed, the
CPU time, and the longest gap between the sidecar's heartbeats.

    python benchmarks/control/partitions.py [--partitions 64 4096] [--json FILE]

To import this module, put `benchmarks/` on the import path.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from chain.roads import cpu_seconds
from consensus import rows

from conveyor_cli.processes import LocalCluster, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import CheckpointClient, RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_registry.model import Pipeline
from conveyor_sdk import run, sink, source

PARTITIONS = (64, 4_096)
HEARTBEAT_S = 1
COMMITTED_MAX_S = 300.0
PIPELINE = "many"
_PROCESSES = {"router-1": "router", "many-sidecar": "sidecar", "many": "source and sink"}


async def measure(partitions: int) -> list[dict[str, Any]]:
    """Run a source with `partitions` partitions on one router; return the result rows."""
    with tempfile.TemporaryDirectory() as folder, LocalCluster(Path(folder)) as cluster:
        cluster.add_routers(1)
        script = str(Path(__file__).resolve())
        cluster.add_service(
            "many",
            [sys.executable, script, "--serve", str(partitions)],
            {"HEARTBEAT_INTERVAL_SECS": str(HEARTBEAT_S)},
        )
        cluster.start()
        async with LeaderChannel(cluster.router_addresses) as channel:
            found = await _committed(cluster, channel, partitions)
    case = f"one sidecar with {partitions} source partitions"
    figures = {key: [float(value)] for key, value in found.items()}
    return rows.rows_of(case, figures, bench="routers")


async def _committed(
    cluster: LocalCluster, channel: LeaderChannel, partitions: int
) -> dict[tuple[str, str], float]:
    """Apply a pipeline and wait until each partition has a position; return what was measured."""
    admin, checkpoints = RouterAdminClient(channel), CheckpointClient(channel)
    needs = list(cluster.processes.values())

    async def registered() -> bool:
        with contextlib.suppress(ControlError):
            return len((await admin.list("Service")).resources) == 2
        return False

    await wait_until(registered, "the services", timeout_seconds=60, needs=needs)
    document = {
        "apiVersion": "conveyor/v1",
        "kind": "Pipeline",
        "metadata": {"name": PIPELINE},
        "spec": {"source": "many-source", "sink": "many-sink"},
    }
    processes = {called: cluster.processes[name] for name, called in _PROCESSES.items()}
    entries = (await admin.cluster_status()).commit_index
    used = cpu_seconds(processes)
    began = time.monotonic()
    await admin.apply([Pipeline.of(document).canonical()])
    silence_s = 0.0
    while True:
        await asyncio.sleep(0.5)
        with contextlib.suppress(ControlError):  # The router may be overloaded too.
            (sidecar,) = (await admin.list("Sidecar")).resources
            last = sidecar.sidecar.last_heartbeat.ToMilliseconds() / 1000
            silence_s = max(silence_s, time.time() - last)
            committed = len(await checkpoints.get_positions(f"default/{PIPELINE}"))
            if committed == partitions:
                break
        if time.monotonic() - began > COMMITTED_MAX_S:
            raise TimeoutError(f"not committed within {COMMITTED_MAX_S:g} s")
    seconds = time.monotonic() - began
    used = cpu_seconds(processes, since=used)
    return {
        ("all committed after", "s"): seconds,
        ("longest time without a heartbeat", "s"): silence_s,
        ("log entries", ""): (await admin.cluster_status()).commit_index - entries,
        **{(f"CPU time, {name}", "s"): value for name, value in used.items()},
    }


def serve(partitions: int) -> None:
    """Serve the source and the sink."""

    @source(name="many-source", partitions=[str(number) for number in range(partitions)])
    async def one_each(partition: str, resume: bytes | None):
        if resume is None:
            yield partition, b"1"
        await asyncio.Event().wait()

    @sink(name="many-sink")
    async def written(values: list[str]) -> None:
        pass

    run(one_each, written)


def main() -> int:
    """Measure, print, save; return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--partitions", nargs="+", type=int, default=PARTITIONS)
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--serve", type=int, metavar="N", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(options.serve)
        return 0
    found = [row for count in options.partitions for row in asyncio.run(measure(count))]
    rows.save(found, options.json)
    rows.tell(found)
    return 0


if __name__ == "__main__":
    sys.exit(main())
