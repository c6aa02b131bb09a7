"""Runs a plan on a real storage and records all its file operations."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Sequence
from pathlib import Path

from conveyor_raft.core.types import NodeId
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.testing.crash.plan import NEW, NODE, State, Step
from conveyor_raft.testing.crash.recorder import Before, Recorder, recording
from conveyor_raft.testing.crash.verdict import MakeStorage

DATA = "data"
"""The storage's directory, within the recorded one."""


class CarelessStorage(SQLiteLogStorage):
    """A storage with `synchronous=NORMAL`, whose losses the harness must detect."""

    pragmas = tuple(
        ("synchronous", "NORMAL", 1) if name == "synchronous" else (name, value, expected)
        for name, value, expected in SQLiteLogStorage.pragmas
    )


def find_storage(name: str) -> MakeStorage:
    """Return the storage `package.module:Class`; it is called with a directory."""
    module, _, attribute = name.partition(":")
    make: MakeStorage = getattr(importlib.import_module(module), attribute)
    return make


def states_of(steps: Sequence[Step]) -> list[State]:
    """Return the state before the first step, and after each."""
    return [NEW, *(step.state for step in steps)]


async def live(
    make: MakeStorage, root: Path, steps: Sequence[Step], acknowledge: Callable[[int], None]
) -> None:
    """Run all steps, report each acknowledged one, and close the storage."""
    storage = await _open(make, root)
    try:
        for number, step in enumerate(steps, 1):
            await step.act(storage)
            if step.restarts:
                storage = await _open(make, root)
            acknowledge(number)
    finally:
        await storage.close()


async def record(
    make: MakeStorage, root: Path, steps: Sequence[Step], before: Before | None = None
) -> Recorder:
    """Run a plan in an empty directory and return the recorded operations."""
    await asyncio.to_thread(root.mkdir, parents=True, exist_ok=True)
    with recording(root, before) as recorder:
        await live(make, root, steps, recorder.mark)
    return recorder


async def _open(make: MakeStorage, root: Path) -> LogStorage:
    storage = make(root / DATA)
    await storage.open(NodeId(NODE))
    return storage
