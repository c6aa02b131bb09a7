"""Measure throughput when one of four instances is ten times slower than the others.

    nox -s bench -- load_balancing [--record-ms 1 0.2] [--strategy latency] [--json FILE]

A source feeds four sinks, each with its own sidecar. A sink handles one call at a time and waits a
fixed time per record. The baseline is the best possible split: every sink busy all the time.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

from consensus import rows

from conveyor_cli.processes import wait_until
from conveyor_sdk import run, sink, source

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration-tests"))
from harness.deployment import deployed

SLOWDOWNS = (1, 1, 1, 10)
WARM_UP_S = 5
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: uneven}}
spec:
  stages:
    - {{id: numbers, source: numbers}}
    - {{id: wait, sink: wait, loadBalancing: {{strategy: {strategy}}}}}
"""


@source
async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    """Emit records as fast as they are accepted."""
    for number in itertools.count(resume or 0):
        yield number, number + 1


@sink(concurrency=1)
def wait(batch: list[int]) -> None:
    """Wait for each record, and log the call's start, end and size."""
    began = time.time()
    time.sleep(len(batch) * float(os.environ["RECORD_MS"]) / 1000)
    with Path(os.environ["CALLS"]).open("a") as log:
        log.write(f"{began} {time.time()} {len(batch)}\n")


async def measure(directory: Path, record_ms: float, strategy: str, seconds: float) -> float:
    """Return the records per second after the warm-up."""
    log, command = directory / "calls", [sys.executable, str(Path(__file__).resolve()), "--serve"]
    async with deployed(directory, routers=1, environment={"CALLS": str(log)}) as running:
        running.cluster.add_service("source", command)
        for index, times in enumerate(SLOWDOWNS):
            running.cluster.add_service(
                f"sink-{index}", command, {"RECORD_MS": str(times * record_ms)}
            )
        running.cluster.start()
        await running.wait_for_services(1 + len(SLOWDOWNS), timeout_seconds=120)
        await running.apply(PIPELINE.format(strategy=strategy))
        await wait_until(log.exists, "the first call", timeout_seconds=60)
        start = time.time() + WARM_UP_S
        await asyncio.sleep(WARM_UP_S + seconds + 2)
    calls = [map(float, line.split()) for line in log.read_text().splitlines()]
    records = sum(
        count * max(0, min(ended, start + seconds) - max(began, start)) / (ended - began)
        for began, ended, count in calls
    )
    return records / seconds


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--record-ms",
        type=float,
        nargs="+",
        default=[1, 0.2],
        help="Time per record of a fast sink.",
    )
    parser.add_argument("--strategy", choices=["least-loaded", "weighted", "latency"])
    parser.add_argument("--seconds", type=float, default=15, help="Duration of a measurement.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    measured = []
    for record_ms in options.record_ms:
        with tempfile.TemporaryDirectory() as directory:
            rate = asyncio.run(
                measure(Path(directory), record_ms, options.strategy or "null", options.seconds)
            )
        best = sum(1000 / (times * record_ms) for times in SLOWDOWNS)
        case = f"one slow instance of four, {record_ms:g} ms per record"
        measured.append(rows.row(case, "records/s", "1/s", [rate], best, bench="load_balancing"))
    rows.save(measured, options.json)
    rows.tell(measured)
    return 0


if __name__ == "__main__":
    if sys.argv[1:] == ["--serve"]:
        run(wait if "RECORD_MS" in os.environ else numbers)
    else:
        sys.exit(main())
