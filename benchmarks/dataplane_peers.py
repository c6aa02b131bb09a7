"""Compare the throughput of a source, a transform and a sink with other tools.

    nox -s bench -- dataplane_peers [--json FILE] [--count 200000] [--runs 3]

The tools give different guarantees:

    Conveyor         three SDK services and two sidecars; at least once, end to end
    Bytewax          one process, one worker; no recovery
    Apache Beam      the in-process runner; no recovery
    NATS JetStream   three processes and a server that stores each record on disk twice

Each record has 200 bytes and is handled as a Python value. Missing tools are skipped. The nox
session installs Bytewax and Beam; install NATS with `apt-get install nats-server`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import importlib.util
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

from chain.ending import ends_in_order
from chain.roads import Load, Site
from consensus.rows import rates_beside, save, tell

from conveyor_cli.processes import free_ports

HERE = Path(__file__).resolve().parent / "peers"
BENCH = "dataplane_peers"
RECORD_BYTES = 200
TIMEOUT_S = 300.0


def run(script: str, *arguments: object) -> float:
    """Run a single-process chain, and return its duration in seconds."""
    command = [sys.executable, str(HERE / script), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    if done.returncode:
        raise RuntimeError(f"{script} ended with code {done.returncode}: {done.stderr[-500:]}")
    return float(done.stdout.split()[-1])


def bytewax(count: int) -> float:
    """Return the records per second of one Bytewax worker."""
    return count / run("bytewax_chain.py", count, RECORD_BYTES)


def beam(count: int) -> float:
    """Return Beam's records per second, using a fifth of the records because it is slow."""
    return count / 5 / run("beam_chain.py", count // 5, RECORD_BYTES)


def jetstream(count: int) -> float:
    """Return JetStream's records per second, using a tenth of the records."""
    count //= 10
    (port,) = free_ports(1)
    words = (f"nats://127.0.0.1:{port}", str(count), str(RECORD_BYTES))
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:

        def start(*command: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        def chain(kind: str) -> subprocess.Popen[str]:
            return start(sys.executable, str(HERE / "nats_chain.py"), kind, *words)

        start("nats-server", "-js", "-sd", folder, "-a", "127.0.0.1", "-p", str(port))
        while chain("create").wait(TIMEOUT_S):
            time.sleep(0.2)
        sink, *_ = [chain(kind) for kind in ("sink", "transform", "source")]
        seconds, _ = sink.communicate(timeout=TIMEOUT_S)
        return count / float(seconds)


PEERS: dict[str, tuple[Callable[[int], float], Callable[[], object]]] = {
    "Bytewax": (bytewax, lambda: importlib.util.find_spec("bytewax")),
    "Apache Beam": (beam, lambda: importlib.util.find_spec("apache_beam")),
    "NATS JetStream": (
        jetstream,
        lambda: importlib.util.find_spec("nats") and shutil.which("nats-server"),
    ),
}
"""For each tool, a function that measures it and one that checks that it is installed."""


async def conveyor(count: int, runs: int) -> list[float]:
    """Return the records per second of each run, after a warm-up run."""
    rates = []
    with tempfile.TemporaryDirectory() as folder:
        async with AsyncExitStack() as stack:
            site = Site(Path(folder), stack)
            await site.add_sidecars(["stream"])
            load = Load(frame=500, record_bytes=RECORD_BYTES, count=count, services="sdk")
            (road,) = site.roads_of(load)
            for _ in range(runs + 1):
                report = site.report()
                await road.carry(load, report)
                rates.append((count - load.frame) / json.loads(report.read_text())["seconds"])
    return rates[1:]


def main() -> int:
    """Measure the installed tools, and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--count", type=int, default=200_000, help="records (default: 200000)")
    parser.add_argument("--runs", type=int, default=3, help="Runs per tool (default: 3).")
    options = parser.parse_args()
    ends_in_order()
    rates = {"Conveyor": asyncio.run(conveyor(options.count, options.runs))}
    for name, (measure, installed) in PEERS.items():
        if installed():
            rates[name] = [measure(options.count) for _ in range(options.runs)]
        else:
            print(f"skipped: {name}: not installed")
    rows = rates_beside(rates, "Conveyor", bench=BENCH)
    tell(rows)
    save(rows, options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
