"""Benchmark the data plane (source → sidecar → transform → sidecar → sink) against proxies.

    nox -s bench -- dataplane [--json FILE] [--quick] [--part PART ...] [--frames N ...]
        [--record-bytes N ...] [--services plain|sdk ...] [--goals] [--runs N] [--beside COMMIT]

Parts:

    speed     throughput, latency under load, and the CPU time of each process
    latency   single records, one at a time
    memory    the sidecars' memory with a sink that never responds
    tls       speed and latency with an encrypted hop, compared with plaintext

Variants: direct connections over gRPC or the stream transport; grpcio, nginx, HAProxy and Envoy
proxies; and Conveyor over each transport, with at-least-once delivery and the ledger enabled.
`--beside` adds an earlier commit's sidecars. Each variant runs with plain gRPC services and with
services that decode every record. Variants alternate on the same machine, so compare ratios rather
than absolute figures.

On a quiet machine, `memory`, `latency` and `tls` each take under five minutes, as does `speed` with
one kind of service, one record size and two frame sizes. `--goals` takes about 15 minutes.
docs/performance.md explains the results.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import product
from pathlib import Path

from chain.certificates import SidecarCertificates, network_address
from chain.earlier import Earlier, earlier
from chain.ending import ends_in_order
from chain.results import CPU, Results, goals, label
from chain.roads import SERVICES, Load, SidecarRoad, Site
from chain.wakeups import NAME, wakeups
from rich.console import Console

PARTS = ("speed", "latency", "memory", "tls")
COUNTS = {1: 4_000, 100: 200_000, 500: 1_000_000, 1_000: 1_000_000}
"""Records per run by frame size, enough for a few seconds through sidecars.

Runs with large records or SDK services are slower, and use half as many.
"""
RECORD_BYTES = (200, 1_024)
WITH_GOALS = (
    *((services, 200, 500) for services in SERVICES),
    *(("plain", 1_024, frame) for frame in (1, 100, 1_000)),
)
"""The `speed` loads that have goals, as (services, record bytes, frame size)."""
SINGLE = Load(frame=1, record_bytes=200, count=200, interval_ms=10)
BETWEEN_MACHINES = Load(frame=500, record_bytes=200, count=500_000)
ENCRYPTED_RUNS = 3
"""A cap that keeps the `tls` part, with its doubled variants, under five minutes."""
STUCK = Load(frame=500, record_bytes=1_024, count=100_000_000)
STUCK_S = 80.0
SAMPLE_S = 0.25
MEGABYTE = 1e6

console = Console(stderr=True, highlight=False)
if not console.is_terminal:
    console.width = 140


async def speed(site: Site, results: Results, load: Load, runs: int, part: str = "speed") -> None:
    """Run one load through each variant in turn. The first round is a warm-up."""
    for turn in range(runs + 1):
        for road in site.roads_of(load):
            report = site.report()
            given = (
                load if turn else replace(load, count=load.count // 4 // load.frame * load.frame)
            )
            used = await road.carry(given, report)
            if not turn:
                continue
            results.add_report(part, load, road.name, report)
            for name, seconds in used.items():
                results.add(part, label(load), road.name, CPU + name, seconds / load.count * 1e6)
        console.print(f"{label(load)}: run {turn} of {runs}")


async def latency(
    site: Site, results: Results, load: Load, runs: int, part: str = "latency"
) -> None:
    """Measure the latency of single records."""
    async with wakeups(site.report()) as chain:
        for turn in range(runs + 1):
            ages_ms = await chain.ages_ms(load.record_bytes, load.count, load.interval_ms)
            if turn:
                results.add(part, label(load), NAME, "p50", ages_ms[len(ages_ms) // 2])
                results.add(part, label(load), NAME, "p99", ages_ms[len(ages_ms) * 99 // 100])
            for road in site.roads_of(load):
                report = site.report()
                await road.carry(load, report)
                if turn:
                    results.add_report(part, load, road.name, report)
            console.print(f"{label(load)}, one at a time: run {turn} of {runs}")


async def memory(site: Site, results: Results, seconds: float) -> None:
    """Measure the sidecars' memory on each transport, with a sink that never responds."""
    for road in site.roads_of(STUCK):
        assert isinstance(road, SidecarRoad)
        report = site.report()
        config = {**STUCK.config(report), "stuck": "yes"}
        samples: dict[str, list[float]] = {"near": [], "far": []}
        async with road.running(STUCK, config, report.name):
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                await asyncio.sleep(SAMPLE_S)
                for name, taken in samples.items():
                    taken.append(resident_bytes(road.processes[name].pid) / MEGABYTE)
        for name, taken in samples.items():
            half = len(taken) // 2
            early, late = taken[half : half + half // 4], taken[-(half // 4) :]
            growth = sum(late) / len(late) - sum(early) / len(early)
            between_s = (half - half // 4) * SAMPLE_S
            case = f"{road.name}, {name} sidecar"
            results.add("memory", label(STUCK), case, "memory", max(taken))
            results.add("memory", label(STUCK), case, "growth", growth / between_s * 60)
        console.print(f"stuck sink: {road.name}")


async def encrypted(site: Site, results: Results, runs: int, less: int) -> None:
    """Measure each variant with an encrypted hop and in plaintext, in alternating runs."""
    try:
        network_address()
    except LookupError as error:
        results.skipped.append(f"tls: {error}")
        return
    certificates = SidecarCertificates(site.report())
    for own in (None, certificates):
        await site.add_meshes(own)
        await site.add_sidecars(certificates=own)
    results.skipped += site.skipped
    await latency(site, results, SINGLE, runs, "tls")
    count = BETWEEN_MACHINES.count // less
    await speed(site, results, replace(BETWEEN_MACHINES, count=count), runs, "tls")


def resident_bytes(pid: int) -> int:
    """Return a process's resident memory."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise ProcessLookupError(pid)


async def measure(options: argparse.Namespace, results: Results, beside: Earlier | None) -> None:
    """Start everything, measure what was asked for, stop everything."""
    runs = options.runs or (2 if options.quick else 5)
    less = 10 if options.quick else 1
    with tempfile.TemporaryDirectory() as folder:
        # Use fresh processes, whose memory no other part has inflated.
        if "memory" in options.part:
            async with AsyncExitStack() as stack:
                site = Site(Path(folder) / "memory", stack)
                await site.add_sidecars()
                await memory(site, results, STUCK_S / less)
        if "tls" in options.part and not options.goals:
            async with AsyncExitStack() as stack:
                site = Site(Path(folder) / "tls", stack)
                await encrypted(site, results, min(runs, ENCRYPTED_RUNS), less)
        if {"speed", "latency"} & set(options.part):
            async with AsyncExitStack() as stack:
                site = Site(Path(folder) / "speed", stack, beside)
                await site.add_direct()
                await site.add_proxies()
                await site.add_sidecars(profile=options.profile)
                await site.add_earlier_sidecars()
                results.skipped += site.skipped
                for services in options.services if "latency" in options.part else ():
                    await latency(site, results, replace(SINGLE, services=services), runs)
                for load in speed_loads(options, less) if "speed" in options.part else ():
                    await speed(site, results, load, runs)


def speed_loads(options: argparse.Namespace, less: int) -> Iterator[Load]:
    """Yield the loads of `speed` that were asked for, with `less` times fewer records."""
    for services, size, frame in product(options.services, options.record_bytes, options.frames):
        if not options.goals or (services, size, frame) in WITH_GOALS:
            light = size == RECORD_BYTES[0] and services == "plain"
            yield Load(frame, size, COUNTS[frame] // less // (1 if light else 2), services=services)


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--part", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--frames", nargs="+", type=int, choices=tuple(COUNTS), default=COUNTS)
    parser.add_argument(
        "--record-bytes", nargs="+", type=int, choices=RECORD_BYTES, default=RECORD_BYTES
    )
    parser.add_argument("--services", nargs="+", choices=SERVICES, default=SERVICES)
    parser.add_argument("--goals", action="store_true", help="Run only loads that have goals.")
    parser.add_argument("--runs", type=int, help="Runs per variant (default: 5; --quick: 2).")
    parser.add_argument("--quick", action="store_true", help="a tenth of the records, two runs")
    parser.add_argument("--beside", metavar="COMMIT", help="measure that commit's sidecars, too")
    parser.add_argument("--profile", type=Path, help="write the near gRPC sidecar's cProfile here")
    return parser.parse_args()


def report(results: Results) -> None:
    """Print the tables, the goals and the skipped variants."""
    for title, table in results.tables():
        console.print(title, table)
    for goal in goals(results):
        console.print(str(goal))
    for reason in results.skipped:
        console.print(f"skipped: {reason}")


def main() -> int:
    """Measure, print, save; return the exit code."""
    options = arguments()
    ends_in_order()
    beside = earlier(options.beside) if options.beside else None
    results = Results()
    try:
        asyncio.run(measure(options, results, beside))
    finally:  # Report partial results after a failure.
        report(results)
        if options.json:
            text = json.dumps(results.rows(), indent=2) + "\n"
            options.json.write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
