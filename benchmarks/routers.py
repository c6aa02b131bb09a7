"""Benchmark the routers with many pipelines, sidecars, replicas and partitions.

    nox -s bench -- routers [PART ...] [--size 1000] [--seconds 60] [--json FILE] [--plot FILE]

The modules in `control/` describe the parts:

    pipelines    three routers serve commands with SIZE waiting or running pipelines
    sidecars     SIZE sidecars register at once, and then the leader is killed
    secured      `sidecars` and the waiting pipelines, with mutual TLS
    tables       routing tables are distributed to SIZE replicas of one pipeline
    planning     the leader's planner alone, in CPU time and in function calls
    partitions   one sidecar reads a source with 4 x SIZE partitions

All parts run by default. A row's baseline is the same work at a tenth of the size, so a ratio of 10
is linear growth. `--plot` draws the ratios.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from consensus.rows import save, tell
from control import growth, partitions, pipelines, planning, sidecars, tables

Rows = list[dict[str, Any]]


def and_a_tenth(measure: Callable[[int], Coroutine[Any, Any, Rows]], size: int) -> Rows:
    """Return the rows for `size`, with a tenth of the size as their baseline."""
    tenth = asyncio.run(measure(size // 10))
    return growth.beside(asyncio.run(measure(size)), tenth)


PARTS: dict[str, Callable[[int, float], Rows]] = {
    "pipelines": lambda size, seconds: [
        *and_a_tenth(partial(pipelines.waiting, seconds=seconds), size),
        *and_a_tenth(partial(pipelines.present, seconds=seconds), size),
    ],
    "sidecars": lambda size, _: and_a_tenth(partial(sidecars.measure, services=2), size),
    "secured": lambda size, seconds: [
        *and_a_tenth(partial(pipelines.waiting, seconds=seconds, secured=True), size),
        *and_a_tenth(partial(sidecars.measure, services=2, secured=True), size),
    ],
    "tables": lambda size, _: [*tables.run(size), *tables.run_answers(size)],
    "planning": lambda size, _: [
        *planning.run(size),
        *planning.run(size, planning.CALLS),
    ],
    "partitions": lambda size, _: and_a_tenth(partitions.measure, 4 * size),
}


def main() -> int:
    """Run what was asked for; return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"Any of {', '.join(PARTS)}.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument("--size", type=int, default=1_000, help="Load size (default: 1000).")
    parser.add_argument(
        "--seconds",
        type=float,
        default=60.0,
        help="Idle time of each `pipelines` run (default: 60).",
    )
    parser.add_argument(
        "--plot", type=Path, metavar="FILE", help="draw how costs grow (.svg or .png)"
    )
    options = parser.parse_args()
    if unknown := [part for part in options.parts if part not in PARTS]:
        parser.error(f"unknown part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    rows: Rows = []
    for part in options.parts or PARTS:
        found = PARTS[part](options.size, options.seconds)
        tell(found)
        rows += found
        save(rows, options.json)
    if options.plot is not None:
        growth.draw(rows, options.plot)
    return 0


if __name__ == "__main__":
    sys.exit(main())
