"""Kills real processes with SIGKILL just before their n-th file operation.

A child process runs a plan and reports each acknowledged step through a pipe. It kills itself
before the chosen operation, and the parent checks the files that remain.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import struct
from collections.abc import Callable
from functools import partial
from pathlib import Path

from conveyor_raft.testing.crash.faults import PLAN_LENGTH
from conveyor_raft.testing.crash.lives import DATA, find_storage, live, record, states_of
from conveyor_raft.testing.crash.operations import Operation, read_image
from conveyor_raft.testing.crash.plan import Step, make_plan
from conveyor_raft.testing.crash.recorder import recording
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import DiskVerdict, MakeStorage, judge_crash, states

_NUMBER = struct.Struct("<I")


def run_kills(seed: int, points: int, scratch: Path, keep: Path, storage: str) -> Report:
    """Kill a process at evenly spaced operations. No other threads may be running."""
    report = Report()
    make = find_storage(storage)
    steps = make_plan(seed, PLAN_LENGTH)
    recorder = asyncio.run(record(make, scratch / "life", steps))
    shutil.rmtree(scratch / "life")
    stride = max(1, recorder.count // points)
    for place in range(1 + seed % stride, recorder.count + 1, stride):
        root = scratch / "killed"
        root.mkdir()
        acknowledged = in_child(partial(_live, make, root, steps, place))
        between = states(states_of(steps), acknowledged)
        judgement = asyncio.run(judge_crash(make, root / DATA, *between, deeper=True))
        report.count("kills", judgement.verdict.value)
        if judgement.verdict is not DiskVerdict.WHOLE:
            case = Case("crash", seed, PLAN_LENGTH, acknowledged, f"killed at {place}")
            report.fail(case, judgement, read_image(root), keep)
        shutil.rmtree(root)
    return report


def in_child(work: Callable[[Callable[[int], None]], None]) -> int:
    """Run work in a child until it dies, and return the last number that it sent."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        os.close(reading)
        try:
            work(partial(tell, writing))
        finally:
            os._exit(0)
    os.close(writing)
    try:
        return last_told(reading)
    finally:
        os.close(reading)
        os.waitpid(child, 0)


def tell(pipe: int, number: int) -> None:
    """Send a number through a pipe."""
    os.write(pipe, _NUMBER.pack(number))


def last_told(pipe: int) -> int:
    """Read a pipe until it is closed, and return the last number."""
    told = b""
    while data := os.read(pipe, 4096):
        told += data
    whole = len(told) // _NUMBER.size
    return _NUMBER.unpack_from(told, (whole - 1) * _NUMBER.size)[0] if whole else 0


def _live(
    make: MakeStorage, root: Path, steps: list[Step], place: int, acknowledge: Callable[[int], None]
) -> None:
    def before(number: int, operation: Operation) -> None:
        if number == place:
            os.kill(os.getpid(), signal.SIGKILL)

    with recording(root, before, acknowledge) as recorder:
        asyncio.run(live(make, root, steps, recorder.mark))
