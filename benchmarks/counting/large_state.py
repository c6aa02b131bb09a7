"""Measure checkpoints of a large state through the CLI."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from pathlib import Path
from typing import Any

from consensus.processor_time import processor_seconds

from counting.site import Site

MIB = 1024 * 1024
CHANGED_SHARE = 0.01
FILL_S = 1_800.0
LOOK_S = 0.05

Figures = dict[tuple[str, str], list[float]]
"""Values by metric and unit."""


async def measure(site: Site, mebibytes: int, value_bytes: int) -> dict[str, Figures]:
    """Return the figures of each step, for a state with `mebibytes` of values."""
    keys = mebibytes * MIB // value_bytes
    changed = int(keys * CHANGED_SHARE)
    steps: dict[str, Figures] = {}
    (site.folder / "edits").write_text("0")
    stages = ("edits", "profiles", "rows")
    async with site.pipeline(stages, "exactly-once", keys=keys, bytes=value_bytes) as name:

        async def edit(records: int) -> None:
            (site.folder / "edits").write_text(f"{records}")
            await site.committed(name, records, FILL_S)

        async def step(case: str, *words: str) -> str:
            told, steps[f"{mebibytes} MiB: {case}"] = await _command(site, "checkpoint", *words)
            return str(told["name"])

        trigger = "trigger", name, "--to", f"{site.folder}/checkpoints/"
        await edit(keys)
        first = await step("first checkpoint", *trigger)
        await edit(keys + changed)
        second = await step("next one, 1 % changed", *trigger)
        await edit(keys + 2 * changed)
        (site.folder / "edits").write_text("0")
        await step("restore of the last one, 1 % changed", "restore", second)
        await step("restore of the last one, nothing changed", "restore", second)
        await step("restore of all", "restore", first)
    return steps


async def _command(site: Site, *words: str) -> tuple[dict[str, Any], Figures]:
    """Run `conveyor`, and return its JSON output and its cost."""
    service = site.cluster.processes["transform"].pid
    began, before = time.monotonic(), processor_seconds(service)
    command = await asyncio.create_subprocess_exec(
        *site.conveyor(*words, "-o", "json"), stdout=asyncio.subprocess.PIPE
    )
    ended = asyncio.create_task(command.communicate())
    own_mib = service_mib = own_s = 0.0
    while not ended.done():
        service_mib = max(service_mib, _mebibytes(service, "VmRSS"))
        with contextlib.suppress(OSError):
            own_mib = max(own_mib, _mebibytes(command.pid, "VmHWM"))
            own_s = processor_seconds(command.pid)
        await asyncio.wait([ended], timeout=LOOK_S)
    if command.returncode:
        raise RuntimeError(f"conveyor {' '.join(words)} exited with code {command.returncode}")
    told = json.loads(ended.result()[0])
    figures = {
        ("duration", "s"): [time.monotonic() - began],
        ("pipeline paused", "s"): [told["rested_seconds"]],
        ("CPU time of the command", "s"): [own_s],
        ("CPU time of the transform", "s"): [processor_seconds(service) - before],
        ("memory of the command", "MiB"): [own_mib],
        ("memory of the transform", "MiB"): [service_mib],
    }
    if "new_bytes" in told:
        figures["stored", "MiB"] = [told["new_bytes"] / MIB]
    return told, figures


def _mebibytes(pid: int, field: str) -> float:
    """Return a memory field of a process in MiB, or 0 if the process has exited."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) / 1024
    return 0.0
