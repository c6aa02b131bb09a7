"""Measure leader stability and command latency with thousands of pipelines.

The pipelines are applied to three routers, 200 at a time. After that, the only load is operator
commands. Either their services are missing, or one sidecar runs all of them, each idle after its
first record.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from consensus import rows

from control.cluster import Routers, cores, routers, timed
from conveyor_cli.processes import wait_until
from conveyor_registry.model import Pipeline

AT_ONCE = 200
ASKED = 5
RUNNING_S = 300.0
COMMANDS = (("get", "pipelines"), ("status",), ("status", "p7"), ("why", "p7"))
ABSENT = {"source": "orders", "steps": ["a", "b", "c"], "sink": "show"}
PRESENT = {"source": "many-source", "sink": "many-sink"}
"""The services that `partitions.serve` provides."""


def pipelines(first: int, count: int, spec: dict[str, Any] = ABSENT) -> list[bytes]:
    """Return canonical manifests for `count` pipelines, starting at `p<first>`."""
    said = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "spec": spec}
    names = (f"p{number}" for number in range(first, first + count))
    return [Pipeline.of({**said, "metadata": {"name": name}}).canonical() for name in names]


async def apply(running: Routers, count: int, spec: dict[str, Any] = ABSENT) -> float:
    """Apply `count` pipelines, and return the seconds of the slowest call."""
    slowest = 0.0
    for first in range(0, count, AT_ONCE):
        documents = pipelines(first, min(AT_ONCE, count - first), spec)
        slowest = max(slowest, await timed(running.admin.apply(documents)))
    return slowest


async def waiting(count: int, seconds: float, *, secured: bool = False) -> list[dict[str, Any]]:
    """Measure a cluster whose pipelines are waiting for their services."""
    async with routers(secured=secured) as running:
        slowest = await apply(running, count)
        figures = await looked_at(running, count, seconds, ABSENT)
    case = f"{count:,} pipelines whose services are missing"
    if secured:
        case += ", with certificates"
    figures = {(f"slowest apply of {AT_ONCE}", "s"): [slowest], **figures}
    return rows.rows_of(case, figures, bench="routers")


async def present(count: int, seconds: float) -> list[dict[str, Any]]:
    """Measure a cluster whose pipelines are running on one sidecar."""
    async with routers() as running:
        script = str(Path(__file__).with_name("partitions.py"))
        running.cluster.add_service("many", [sys.executable, script, "--serve", "1"])
        running.cluster.start()

        async def offered() -> bool:
            return len((await running.admin.list("Service")).resources) == 2

        await wait_until(offered, "the services", timeout_seconds=60)

        async def run() -> None:
            await apply(running, count, PRESENT)
            for condition in (last_runs, all_run):
                await wait_until(condition, "all pipelines to run", timeout_seconds=RUNNING_S)

        async def last_runs() -> bool:
            """Poll only the last pipeline, because listing all would dominate the cost."""
            last = await running.admin.get("Pipeline", f"p{count - 1}")
            return last.pipeline.phase == "Running"

        async def all_run() -> bool:
            listed = (await running.admin.list("Pipeline")).resources
            return sum(one.pipeline.phase == "Running" for one in listed) == count

        seconds_to_run = await timed(run())
        figures = await looked_at(running, count, seconds, PRESENT)
    case = f"{count:,} pipelines that run"
    figures = {("all run after", "s"): [seconds_to_run], **figures}
    return rows.rows_of(case, figures, bench="routers")


Figures = dict[tuple[str, str], list[float]]


async def looked_at(running: Routers, count: int, seconds: float, spec: dict[str, Any]) -> Figures:
    """Measure command latency, the idle leader's CPU use and the number of terms."""
    running.terms.clear()
    took: defaultdict[str, list[float]] = defaultdict(list)
    for turn in range(ASKED):
        more = pipelines(count + turn, 1, spec)
        took["apply of one more"].append(await timed(running.admin.apply(more)))
        for words in COMMANDS:
            took["conveyor " + " ".join(words)].append(await running.command(*words))
    idle = await cores(await running.leader(), seconds)
    return {
        **{(name, "s"): values for name, values in took.items()},
        ("leader, idle", "cores"): [idle],
        ("terms", ""): [float(len(running.terms))],
    }
