"""Compare the throughput and CPU time of a sidecar with one and with several workers.

    nox -s bench -- workers [--json FILE] [--workers N ...] [--runs N] [--count N]

One sidecar serves a source with four partitions and two sinks, all plain gRPC services. In `passed
on`, all records go to one sink. In `conditions`, the sidecar evaluates edge conditions for each
record, so it does most of the work. The variants alternate on the same machine.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from chain.ending import ends_in_order
from chain.roads import HERE, adjacent_ports
from consensus.processor_time import processor_seconds

from conveyor_cli.processes import LocalCluster, free_ports, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_registry.model import Pipeline

SERVICES = {"source": "source", "low": "sink", "high": "sink"}
EDGES = {
    "passed on": [{"from": "source", "to": "low"}],
    "conditions": [
        {"from": "source", "to": "low", "when": 'key < "5"'},
        {"from": "source", "to": "high", "when": '!(key < "5")'},
    ],
}
PARTITIONS = 4
TIMEOUT_S = 120.0


class Beside:
    """A router, the services and their sidecar."""

    def __init__(self, folder: Path, workers: int, stack: AsyncExitStack) -> None:
        self.workers = workers
        self._cluster = stack.enter_context(LocalCluster(folder))
        self._cluster.add_routers(1)
        ports = adjacent_ports(len(SERVICES))
        script = str(HERE / "partitioned_services.py")
        for (name, kind), port in zip(SERVICES.items(), ports, strict=True):
            self._cluster.add(name, [sys.executable, script, kind, name, str(port)])
        self._sidecar = self._cluster.add_sidecar(
            "sidecar", free_ports(1)[0], ports, {"WORKERS": str(workers)}
        )
        self._cluster.start()
        self.admin: RouterAdminClient

    async def connect(self, stack: AsyncExitStack) -> None:
        """Wait until all of the sidecar's workers have registered."""
        channel = await stack.enter_async_context(LeaderChannel(self._cluster.router_addresses))
        self.admin = RouterAdminClient(channel)

        async def registered() -> bool:
            with suppress(ControlError):
                sidecars = (await self.admin.list("Sidecar")).resources
                known = sum(len(one.sidecar.service_ids) for one in sidecars)
                # Every worker registers the source.
                return known == len(SERVICES) - 1 + self.workers
            return False

        await wait_until(
            registered, "the sidecar to register", timeout_seconds=TIMEOUT_S, needs=[self._sidecar]
        )

    async def carry(self, name: str, case: str, count: int) -> tuple[float, float]:
        """Run a pipeline to completion; return the elapsed and the sidecar's CPU seconds."""
        stages = [
            {"id": "source", "source": "source", "config": {"count": str(count)}},
            *({"id": edge["to"], "sink": edge["to"]} for edge in EDGES[case]),
        ]
        document = {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": name},
            "spec": {"stages": stages, "edges": EDGES[case]},
        }

        async def completed() -> bool:
            return (await self.admin.pipeline_status(name)).summary.phase == "Completed"

        before, began = self._used(), time.monotonic()
        answer = await self.admin.apply([Pipeline.of(document).canonical()])
        assert answer.applied, answer
        await wait_until(completed, name, timeout_seconds=TIMEOUT_S, needs=[self._sidecar])
        return time.monotonic() - began, self._used() - before

    def _used(self) -> float:
        return processor_seconds(self._sidecar.pid)


async def measure(options: argparse.Namespace) -> list[dict[str, object]]:
    """Measure each worker count in turn. The first round is a warm-up."""
    found: dict[tuple[str, int], list[tuple[float, float]]] = defaultdict(list)
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sidecars = [Beside(folder / str(number), number, stack) for number in options.workers]
        for one in sidecars:
            await one.connect(stack)
        for turn in range(options.runs + 1):
            for at, case in enumerate(EDGES):
                count = options.count if turn else options.count // 4
                for one in sidecars:
                    taken = await one.carry(f"run-{turn}-{at}", case, count)
                    if turn:
                        found[case, one.workers].append(taken)
    records = options.count * PARTITIONS
    rows: list[dict[str, object]] = []
    for (case, workers), runs in found.items():
        for metric, values in (
            ("records/s", [records / seconds for seconds, _ in runs]),
            ("s/M", [used / records * 1e6 for _, used in runs]),
        ):
            rows.append(
                {
                    "bench": "workers",
                    "case": f"{case}, {workers}",
                    "metric": metric,
                    "unit": metric,
                    "median": statistics.median(values),
                    "min": min(values),
                    "max": max(values),
                    "runs": len(values),
                }
            )
    return rows


def main() -> int:
    """Measure, print, save."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--workers", nargs="+", type=int, default=(1, 2))
    parser.add_argument("--runs", type=int, default=3, help="Runs per case.")
    parser.add_argument("--count", type=int, default=250_000, help="Records per partition.")
    options = parser.parse_args()
    ends_in_order()
    rows = asyncio.run(measure(options))
    for row in rows:
        print(f"{row['case']:16} {row['metric']:10} {row['median']:12,.2f}", file=sys.stderr)
    if options.json:
        options.json.write_text(json.dumps(rows, indent=2) + "\n", encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
