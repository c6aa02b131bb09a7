"""Run a small cluster for an hour, and fail if any process leaks resources.

    python -m harness.soak --minutes 60 --json FILE

The first third of the run, at most ten minutes, is a warm-up. A line is fitted to the remaining
samples. Processes that were restarted after the warm-up are not checked.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
import sys
import tempfile
import time
from pathlib import Path

from harness.soak.footprints import Footprint, Growth, Sampler
from harness.soak.life import Life, living

SAMPLE_S = 10.0
PROGRESS_S = 60.0
WARM_UP_S = 600.0


async def soak(minutes: float, pause_s: float, folder: Path) -> tuple[Sampler, list[Growth]]:
    """Run the soak; return the samples and the growth of each long-lived process."""
    sampler = Sampler(folder)
    async with living(folder) as life:
        began = time.monotonic()
        end, warm = began + 60 * minutes, began + min(WARM_UP_S, 20 * minutes)
        happening = asyncio.create_task(life.go_on(pause_s))
        told = began
        while time.monotonic() < end and not happening.done():
            sampler.sample(life.processes)
            if time.monotonic() - told >= PROGRESS_S:
                told = time.monotonic()
                print(progress((told - began) / 60, life, sampler), flush=True)
            await asyncio.sleep(min(SAMPLE_S, 60 * minutes / 20))
        if happening.done():
            await happening
        happening.cancel()
        await asyncio.wait([happening])
        await life.end()
    lived = [
        one for one in sampler.series if one.samples[0][0] < warm and one.samples[-1][0] > end - 60
    ]
    return sampler, [growth for one in lived for growth in one.growths(warm)]


def progress(minutes: float, life: Life, sampler: Sampler) -> str:
    """Return a progress line."""
    latest = {one.process: one.samples[-1][1] for one in sampler.series}
    memory = " ".join(f"{name} {one.memory:.0f}" for name, one in latest.items() if "-1" in name)
    happened = sum(life.happened.values())
    return f"{minutes:4.0f} min, {life.written():,} bytes written, {happened} events; MiB: {memory}"


def table(growths: list[Growth]) -> str:
    """Return a table of each process's memory, and of the other figures that changed."""
    lines = [f"{'PROCESS':20} {'FIGURE':12} {'FIRST':>8} {'LAST':>8} {'PER HOUR':>9}"]
    for one in growths:
        if one.figure == "memory" or one.first != one.last:
            verdict = "  GROWS" if one.too_much else ""
            lines.append(
                f"{one.process:20} {one.figure:12} {one.first:8.1f} {one.last:8.1f}"
                f" {one.per_hour:+9.2f}{verdict}"
            )
    return "\n".join(lines)


def main() -> int:
    """Run the soak, and return 1 if any process leaks."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--pause", type=float, default=15.0, help="seconds between two events")
    parser.add_argument("--json", type=Path, help="write all samples there")
    parser.add_argument("--keep", type=Path, help="keep logs and data there")
    chosen = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that everything is stopped
    with tempfile.TemporaryDirectory() as temporary:
        folder = chosen.keep or Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        sampler, growths = asyncio.run(soak(chosen.minutes, chosen.pause, folder.resolve()))
    if chosen.json:
        data = [
            {
                "process": one.process,
                "columns": ["seconds", *Footprint._fields],
                "samples": [(at, *f) for at, f in one.samples],
            }
            for one in sampler.series
        ]
        chosen.json.write_text(json.dumps(data))
    print(table(growths))
    for one in (found := [growth for growth in growths if growth.too_much]):
        print(f"{one.process} grows: {one.figure} by {one.grown:.1f} in {one.minutes:.0f} minutes")
    return 1 if found or not growths else 0


if __name__ == "__main__":
    sys.exit(main())
