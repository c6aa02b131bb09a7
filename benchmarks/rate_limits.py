"""Measure how closely a stage keeps to its `rateLimit`, on real processes.

    nox -s bench -- rate_limits [--instances 1 20] [--rate 40] [--json FILE]

Each instance of the sink has its own sidecar. A case counts the records that the handlers receive
in ten seconds, as a fraction of the limit; the target is 0.95 to 1.05.

    even        any instance may get any record
    failover    the same, and the routers' leader is killed after two seconds
    skewed      the edge is keyed, and four of five records have the same key
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import tempfile
import time
from bisect import bisect
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from chain.ending import ends_in_order
from consensus.rows import rows_of, save, tell

from conveyor_cli.processes import LocalCluster, wait_until
from conveyor_config.manifest import load_manifests
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RegistryClient, RouterAdminClient
from conveyor_sdk import Record, run, sink, source

WINDOW_S, SETTLE_S = 10, 5
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: limited}}
spec:
  stages: [{{id: jobs, source: jobs}}, {{id: api, sink: api, rateLimit: {rate}/s}}]
  edges: [{{from: jobs, to: api, order: {order}}}]
"""


@source
async def jobs(resume: int | None) -> AsyncIterator[tuple[Record[int], int]]:
    """Emit numbers, most of them with one key."""
    for number in itertools.count(resume or 0):
        yield Record(number, key="hot" if number % 5 else str(number)), number + 1


@sink
def api(numbers: list[int]) -> None:
    """Log the time of each record."""
    with Path(os.environ["TIMES"]).open("a") as times:
        times.write(f"{time.time()}\n" * len(numbers))


async def measure(cluster: LocalCluster, instances: int, rate: int) -> list[dict[str, Any]]:
    """Run all cases with this many instances."""
    log, manifest = cluster.directory / "times", cluster.directory / "pipeline.yaml"
    routers = cluster.add_routers(3)
    for number, name in enumerate(["jobs", *["api"] * instances]):
        command = [sys.executable, str(Path(__file__).resolve()), "--serve", name]
        cluster.add_service(f"{name}-{number}", command, {"TIMES": str(log)})
    cluster.start()
    rows = []
    async with LeaderChannel(cluster.router_addresses) as channel:
        admin, registry = RouterAdminClient(channel), RegistryClient(channel, timeout_s=180)

        async def registered() -> bool:
            return len(await registry.list_services()) > instances

        await wait_until(registered, "the services", timeout_seconds=180)
        for case, order in (("even", "none"), ("failover", ""), ("skewed", "key")):
            if order:
                manifest.write_text(PIPELINE.format(rate=rate, order=order))
                await admin.apply([one.canonical() for one in load_manifests([manifest]).documents])
                await wait_until(log.exists, "the first record", timeout_seconds=60)
                await asyncio.sleep(SETTLE_S)
            start = time.time()
            await asyncio.sleep(2)
            if case == "failover":
                routers[(await admin.cluster_status()).leader_id - 1].kill()
            await asyncio.sleep(WINDOW_S - 1.5)
            times = sorted(map(float, log.read_text().split()))
            times = times[bisect(times, start) : bisect(times, start + WINDOW_S)]
            peak = max((bisect(times, at + 1) - index for index, at in enumerate(times)), default=0)
            figures = {
                ("ten seconds", "of the limit"): [len(times) / WINDOW_S / rate],
                ("busiest second", "of the limit"): [peak / rate],
            }
            rows += rows_of(f"{case}, {instances} instances", figures, bench="rate_limits")
    return rows


def main() -> None:
    """Measure, print and save."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--instances", nargs="+", type=int, default=(1, 20))
    parser.add_argument("--rate", type=int, default=40, help="The limit in records per second.")
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        run(jobs if options.serve == "jobs" else api)
        return
    ends_in_order()
    rows = []
    for instances in options.instances:
        with tempfile.TemporaryDirectory() as directory, LocalCluster(Path(directory)) as cluster:
            rows += asyncio.run(measure(cluster, instances, options.rate))
    tell(rows)
    save(rows, options.json)


if __name__ == "__main__":
    main()
