"""What exactly-once costs: beside at-least-once, with checkpoints, and beside Bytewax.

    nox -s bench -- checkpoint [PART ...] [--json FILE]      # everything: some 25 minutes
    nox -s bench -- checkpoint words --quick                 # one part, in a minute or two

`delivery`: sales without end, a transform that counts those of each product, a sink that writes a
row for each into SQLite. Records a second, and processor time of all processes for a million:

    counted in memory       the transform has a dictionary, the sink inserts rows: after a crash
                            counts are wrong, and some rows come twice
    at least once           the transform has a `state`: counts are right, some rows come twice
    exactly once            the sink has a database, too: nothing is lost or there twice, whoever is
                            killed
    ..., saved each 10 s    the same, while `conveyor checkpoint trigger --every 10s` runs

`latency`: milliseconds from a sale in the source until its row can be read in the sink's table,
with 200 sales a second.

`recovery`: the transform and its sidecar are killed at full load and started again; seconds until
rows come again that the new process has counted.

`large`: a state of 1 GiB (`--mebibytes`) in SQLite, and checkpoints in a folder: the first one, one
after a hundredth of the entries has changed, and going back to either. Seconds of each command, for
how long the pipeline rests, and the most memory of the command and of the transform. It needs some
five times the state's size on the disk.

`words`: lines of text in, how often each word was there out. What was counted survives a crash:

    Conveyor                three services written with the SDK, and a sidecar. Each call of up to
                            10,000 lines is committed to disk before it counts as done
    Bytewax, documented     its word count as its documentation has it, with recovery
    Bytewax, batches        the same with each batch of 10,000 lines counted at once

Bytewax is one process, and saves its state each 10 seconds, its default: after a crash it reads
again what came since, and a sink that is not idempotent has it twice. It is skipped if it is not
installed; the session installs it.

Roads take turns on the same machine, and figures are medians.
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
IN_MEMORY, PLAIN, ONCE = "counted in memory", "at least once", "exactly once"
STAGES = {
    IN_MEMORY: (("sales", "plain-count", "plain-rows"), "at-least-once", "plain_rows"),
    PLAIN: (("sales", "count", "plain-rows"), "at-least-once", "plain_rows"),
    ONCE: (("sales", "count", "rows"), "exactly-once", "rows"),
}
"""By name: the source, the transform and the sink, what the manifest promises, the sink's table."""
SAVED_EACH_S = (10, 5, 1)
PRODUCTS = 10_000
WARM_UP_S = 3.0
CALM_RATE = 200
"""Sales a second where their latency counts."""
PEER = Path(__file__).with_name("peers") / "bytewax_words.py"
WAYS = ("documented", "batches")
TIMEOUT_S = 240.0


async def delivery(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the rows of all promises, and of the last with checkpoints."""
    cases: list[tuple[str, str, int]] = [(promise, promise, 0) for promise in STAGES]
    cases += [(f"{ONCE}, saved each {each} s", ONCE, each) for each in SAVED_EACH_S]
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
        found.append(row(case, "processor time for a million records", "s", values, bench=BENCH))
    return found


async def steady(site: Site, promise: str, seconds: float, each: int) -> tuple[float, float]:
    """Return the rows a second at full load, and seconds of processor time for a million.

    Args:
        site: Where.
        promise: One of `STAGES`.
        seconds: So long it is measured, or until the next multiple of `each`.
        each: Seconds between checkpoints; 0: there are none.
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
    """Return the rows of checkpoints of a large state, and of going back to them."""
    async with Site(folder) as site:
        steps = await large_state.measure(site, options.mebibytes, options.value_bytes)
    return [one for case, figures in steps.items() for one in rows_of(case, figures, bench=BENCH)]


async def latency(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the rows of how long records take with each promise."""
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
    """Return the row of how long rows stay away when the transform and its sidecar are killed."""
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
    return [row("killed with kill -9", "until rows come again", "s", found, bench=BENCH)]


async def words(folder: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the rows of the word count, ours and that of Bytewax."""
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
    """Return the seconds from `apply` until all totals are written and the pipeline is over."""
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
    """Return the seconds that Bytewax takes, without its start."""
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
    """Measure some parts, one after the other, and tell each as soon as it is known."""
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        for part in parts:
            found = await PARTS[part](Path(folder) / part, options)
            tell(found)
            rows += found
    return rows


def main() -> int:
    """Measure, tell, save."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; all if none"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the rows to this file")
    parser.add_argument("--quick", action="store_true", help="one run, shorter: for a first look")
    parser.add_argument("--runs", type=int, help="of each, for medians (default: 3)")
    parser.add_argument("--seconds", type=float, help="that each rate is measured (default: 20)")
    parser.add_argument("--lines", type=int, help="of text (default: 2000000)")
    parser.add_argument("--mebibytes", type=int, help="of the large state (default: 1024)")
    parser.add_argument("--value-bytes", type=int, default=500, help="of an entry (default: 500)")
    options = parser.parse_args()
    ends_in_order()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no part {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    usual = (1, 10.0, 100_000, 100) if options.quick else (3, 20.0, 2_000_000, 1_024)
    for name, value in zip(("runs", "seconds", "lines", "mebibytes"), usual, strict=True):
        if getattr(options, name) is None:
            setattr(options, name, value)
    save(asyncio.run(measure(options.parts or list(PARTS), options)), options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
