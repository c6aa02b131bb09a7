"""Splits the parts of a crash test into tasks that run in parallel."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

from conveyor_raft.testing.crash.damage import DamageRun
from conveyor_raft.testing.crash.faults import FaultRun
from conveyor_raft.testing.crash.images import ImageRun
from conveyor_raft.testing.crash.kills import run_kills
from conveyor_raft.testing.crash.power_cuts import run_power_cuts
from conveyor_raft.testing.crash.report import Report

_CARELESS = "conveyor_raft.testing.crash.lives:CarelessStorage"
QUICK = {"self-test": (1, 60), "images": (20, 100), "damage": (6, 120), "faults": (2, 30)}
QUICK |= {"kills": (2, 30), "power": (1, 8)}
FULL = {"self-test": (4, 100), "images": (140, 150), "damage": (60, 240), "faults": (8, 60)}
FULL |= {"kills": (8, 60), "power": (1, 100)}
"""The number of runs of each part and the number of checks in each run."""


@dataclass(frozen=True, slots=True)
class Task:
    """One run of one part."""

    part: str
    seed: int
    amount: int
    keep: str
    storage: str


def perform(task: Task) -> Report:
    """Run one task in a worker process."""
    memory = Path("/dev/shm")  # noqa: S108 - flushes are fast there, and we use a new directory
    scratch = Path(tempfile.mkdtemp(prefix="crash-", dir=memory if memory.is_dir() else None))
    keep = Path(task.keep)
    where = (task.seed, scratch, keep, task.storage)
    try:
        match task.part:
            case "self-test":
                run = ImageRun(task.seed, scratch, scratch / "kept", task.storage)
                found = asyncio.run(run.run("self-test", task.amount, _CARELESS))
                found.failures.clear()
                return found
            case "images":
                return asyncio.run(ImageRun(*where).run("images", task.amount))
            case "damage":
                return asyncio.run(DamageRun(*where).run(task.amount))
            case "faults":
                return asyncio.run(FaultRun(*where).run(task.amount, task.seed))
            case "kills":
                return run_kills(task.seed, task.amount, *where[1:])
            case _:
                return run_power_cuts(task.seed, task.amount, *where[1:])
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
