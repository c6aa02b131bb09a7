"""Measure the cost of state, exactly-once delivery and checkpoints, and compare with Bytewax.

    nox -s bench -- checkpoint [PART ...] [--json FILE]      # all parts: about 25 minutes
    nox -s bench -- checkpoint words --quick                 # one part: a minute or two

`delivery`: a transform counts an endless stream of sales by product, and a sink writes one SQLite
row per sale. Reports records/s and the CPU time of all processes per million records.

    counts in a Python dict   after a crash, counts are wrong and rows are duplicated
    counts in state           after a crash, counts are right and rows are duplicated
    exactly once              the sink is transactional too; nothing is lost or duplicated
    ..., a checkpoint every   the same, while `conveyor checkpoint trigger --every` runs

`latency`: milliseconds from the source until the row is readable, at 200 records/s.

`recovery`: the transform and its sidecar are killed at full load and restarted. Reports the seconds
until the sink has rows from the new process.

`large`: checkpoints of 1 GiB (`--mebibytes`) of SQLite state in a directory: the first one, the
next after 1 % of the entries changed, and a restore of each. Reports each command's duration, how
long the pipeline is paused, and the peak memory of the command and the transform. It needs about
five times the state's size on disk.

`words`: a word count whose counts survive a crash.

    Conveyor                three SDK services and a sidecar; each call of up to 10,000 lines is
                            committed to disk before it is acknowledged
    Bytewax, documented     the word count from its documentation, with recovery
    Bytewax, batches        the same, counting 10,000 lines at a time

Bytewax is one process and saves its state every 10 seconds, its default. After a crash it replays
the input since then, which duplicates output unless the sink is idempotent. The nox session
installs it; it is skipped if it is missing.

Variants alternate on the same machine, and figures are medians. See docs/performance.md.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import importlib.util
import math
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from chain.ending import ends_in_order
from consensus.processor_time import processor_seconds
from consensus.rows import rates_beside, row, rows_of, save, summary, tell
from counting import large_state
from counting.site import Site
from counting.text import LINE_WORDS, write_text

BENCH = "checkpoint"
IN_MEMORY, PLAIN, ONCE = "counts in a Python dict", "counts in state", "exactly once"
STAGES = {
    IN_MEMORY: (("sales", "plain-count", "plain-rows"), "at-least-once", "plain_rows"),
    PLAIN: (("sales", "count", "plain-rows"), "at-least-once", "plain_rows"),
    ONCE: (("sales", "count", "rows"), "exactly-once", "rows"),
}
"""Each variant's services, delivery guarantee and sink table."""
SAVED_EACH_S = (10, 5, 1)
PRODUCTS = 10_000
WARM_UP_S = 3.0
CALM_RATE = 200
"""Records per second in the latency part."""
PEER = Path(__file__).with_name("peers") / "bytewax_words.py"
WAYS = ("documented", "batches")
TIMEOUT_S = 240.0


async def delivery(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure each variant, and exactly-once delivery with checkpoints."""
    cases: list[tuple[str, str, int]] = [(promise, promise, 0) for promise in STAGES]
    cases += [(f"{ONCE}, a checkpoint every {each} s", ONCE, each) for each in SAVED_EACH_S]
    rates: defaultdict[str, list[float]] = defaultdict(list)
    costs: defaultdict[str, list[float]] = defaultdict(list)
    async with Site(folder) as site:
        for _ in range(options.runs):
            for case, promise, each in cases:
                rate, cost = await steady(site, promise, options.seconds, each)
                rates[case].append(rate)
                costs[case].append(cost)
    found = rates_beside(rates, PLAIN, bench=BENCH)
    for case, values in costs.items():
        found.append(row(case, "CPU time per million records", "s", values, bench=BENCH))
    return found


async def steady(site: Site, promise: str, seconds: float, each: int) -> tuple[float, float]:
    """Return the rows per second at full load, and the CPU seconds per million rows.

    Args:
        site: The running processes.
        promise: A key of `STAGES`.
        seconds: The duration, which is rounded up to a multiple of `each`.
        each: Seconds between checkpoints, or 0 for none.
    """
    stages, promised, table = STAGES[promise]
    async with contextlib.AsyncExitStack() as stack:
        name = await stack.enter_async_context(site.pipeline(stages, promised, products=PRODUCTS))
        await site.grown(table)
        await asyncio.sleep(WARM_UP_S)
        others = []
        if each:
            others.append((await stack.enter_async_context(site.saving(name, each))).pid)
            await asyncio.sleep(each / 3)
            seconds = math.ceil(seconds / each) * each

        def used() -> float:
            return site.processor_seconds() + sum(map(processor_seconds, others))

        began, used_before, before = time.monotonic(), used(), site.rows(table)
        await asyncio.sleep(seconds)
        took, count = time.monotonic() - began, site.rows(table) - before
        return count / took, (used() - used_before) / count * 1e6


async def large(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure checkpoints and restores of a large state."""
    async with Site(folder) as site:
        steps = await large_state.measure(site, options.mebibytes, options.value_bytes)
    return [one for case, figures in steps.items() for one in rows_of(case, figures, bench=BENCH)]


async def latency(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure the latency of each variant."""
    found: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    async with Site(folder) as site:
        for _ in range(options.runs):
            for promise, (stages, promised, table) in STAGES.items():
                rate = {"products": PRODUCTS, "rate": CALM_RATE}
                async with site.pipeline(stages, promised, **rate):
                    await site.grown(table)
                    await asyncio.sleep(WARM_UP_S)
                    seen = await site.latencies(table, options.seconds / 2)
                told = summary(seen, options.seconds / 2)
                for share in ("p50", "p99"):
                    found[promise, share].append(told[share])
    return [
        row(case, f"from the source until the row can be read, {share}", "ms", values, bench=BENCH)
        for (case, share), values in found.items()
    ]


async def recovery(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure the gap in output after the transform and its sidecar are killed."""
    stages, promised, table = STAGES[ONCE]
    found = []
    async with (
        Site(folder, apart=True) as site,
        site.pipeline(stages, promised, products=PRODUCTS),
    ):
        killed = [site.cluster.processes[one] for one in ("transform", "transform-sidecar")]
        for _ in range(options.runs):
            await site.written_by(killed[0].pid, table)
            await asyncio.sleep(WARM_UP_S)
            began = time.monotonic()
            for process in killed:
                process.kill()
            for process in killed:
                process.start()
            await site.written_by(killed[0].pid, table)
            found.append(time.monotonic() - began)
    return [row("killed with kill -9", "until output resumes", "s", found, bench=BENCH)]


async def words(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure the word count in Conveyor and in Bytewax."""
    rates: defaultdict[str, list[float]] = defaultdict(list)
    installed = importlib.util.find_spec("bytewax") is not None
    if not installed:
        print("skipped: Bytewax: not installed")
    async with Site(folder) as site:
        text = folder / "text"
        write_text(text, options.lines)
        for _ in range(options.runs):
            rates["Conveyor"].append(options.lines / await own_words(site, text, options.lines))
            for way in WAYS if installed else ():
                seconds = await asyncio.to_thread(bytewax_words, way, text, options.lines)
                rates[f"Bytewax, {way}"].append(options.lines / seconds)
    peer = "Bytewax, documented" if installed else None
    return [{**one, "metric": "lines/s"} for one in rates_beside(rates, peer, bench=BENCH)]


async def own_words(site: Site, text: Path, lines: int) -> float:
    """Return the seconds from `apply` until the pipeline has completed."""
    site.table.execute("DELETE FROM totals")
    began = time.monotonic()
    stages = ("lines", "words", "word-totals")
    async with site.pipeline(stages, "exactly-once", file=text) as name:
        await site.completed(name)
        took = time.monotonic() - began
    (counted,) = site.table.execute("SELECT sum(count) FROM totals").fetchone()
    assert counted == lines * LINE_WORDS, counted
    return took


def bytewax_words(way: str, text: Path, lines: int) -> float:
    """Return the seconds that Bytewax takes, excluding start-up."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, str(PEER), way, str(text), folder]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        if done.returncode:
            raise RuntimeError(f"{PEER.name} ended with {done.returncode}: {done.stderr[-500:]}")
        totals = Path(folder, "totals").read_text().splitlines()
    assert sum(int(line.split()[1]) for line in totals) == lines * LINE_WORDS
    return float(done.stdout.split()[-1])


PARTS: dict[str, Callable[[Path, argparse.Namespace], Awaitable[list[dict[str, Any]]]]] = {
    "delivery": delivery,
    "latency": latency,
    "recovery": recovery,
    "large": large,
    "words": words,
}


async def measure(parts: Sequence[str], options: argparse.Namespace) -> list[dict[str, Any]]:
    """Run the parts in order, printing each one's results as it finishes."""
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        for part in parts:
            found = await PARTS[part](Path(folder) / part, options)
            tell(found)
            rows += found
    return rows


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help=f"Any of {', '.join(PARTS)} (default: all)."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--quick", action="store_true", help="Do one short run.")
    parser.add_argument("--runs", type=int, help="Runs per variant (default: 3).")
    parser.add_argument("--seconds", type=float, help="Duration of a run (default: 20).")
    parser.add_argument("--lines", type=int, help="Lines of text (default: 2000000).")
    parser.add_argument("--mebibytes", type=int, help="Size of the state (default: 1024).")
    parser.add_argument("--value-bytes", type=int, default=500, help="Entry size (default: 500).")
    options = parser.parse_args()
    ends_in_order()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part {', '.join(sorted(unknown))}; choose from {', '.join(PARTS)}")
    usual = (1, 10.0, 100_000, 100) if options.quick else (3, 20.0, 2_000_000, 1_024)
    for name, value in zip(("runs", "seconds", "lines", "mebibytes"), usual, strict=True):
        if getattr(options, name) is None:
            setattr(options, name, value)
    save(asyncio.run(measure(options.parts or list(PARTS), options)), options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
