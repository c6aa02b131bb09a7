"""Injects an I/O error or a full disk at the n-th file operation of a run.

Either the n-th operation fails once with EIO, or operations that need space fail for a while from
the n-th onward. On a full disk the storage must stay unchanged, so the step is retried until it
succeeds. After any other error the storage must reject all further writes. In both cases
acknowledged writes must survive, and the storage must not report damage.
"""

from __future__ import annotations

import asyncio
import errno
import shutil
from pathlib import Path

from conveyor_raft.core.output import Write
from conveyor_raft.core.types import HardState, Term
from conveyor_raft.errors import StorageError
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.testing.crash.lives import DATA, find_storage, record, states_of
from conveyor_raft.testing.crash.operations import (
    Create,
    MakeDirectory,
    Operation,
    WriteBytes,
    read_image,
)
from conveyor_raft.testing.crash.plan import NODE, Step, make_plan
from conveyor_raft.testing.crash.recorder import recording
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import DiskVerdict, Judgement, judge_crash, states

PLAN_LENGTH = 24
_FULL_FOR = 7
_TRIES = 20
_NEEDS_SPACE = (Create, MakeDirectory, WriteBytes)


class FaultRun:
    """Repeats one run with a fault at a different operation each time."""

    def __init__(self, seed: int, scratch: Path, keep: Path, storage: str) -> None:
        self._seed = seed
        self._scratch = scratch
        self._keep = keep
        self._make = find_storage(storage)
        self._steps = make_plan(seed, PLAN_LENGTH)
        self.report = Report()

    async def run(self, points: int, offset: int = 0) -> Report:
        """Inject each kind of fault at `points` evenly spaced operations."""
        recorder = await record(self._make, self._scratch / "life", self._steps)
        shutil.rmtree(self._scratch / "life")
        stride = max(1, recorder.count // points)
        for place in range(1 + offset % stride, recorder.count + 1, stride):
            await self._try("error", place, errno.EIO, 1)
            await self._try("no space", place, errno.ENOSPC, _FULL_FOR)
        return self.report

    async def _try(self, kind: str, place: int, code: int, times: int) -> None:
        left = times

        def before(number: int, operation: Operation) -> None:
            nonlocal left
            concerned = code == errno.EIO or isinstance(operation, _NEEDS_SPACE)
            if number >= place and left and concerned:
                left -= 1
                raise OSError(code, "injected")

        root = self._scratch / "faulty"
        root.mkdir()
        try:
            with recording(root, before):
                acknowledged, foreign = await _live_on(self._make(root / DATA), self._steps)
            case = Case("crash", self._seed, PLAN_LENGTH, acknowledged, f"{kind} at {place}")
            judgement = await self._judge(root, acknowledged, foreign)
            self.report.count(kind, judgement.verdict.value)
            if judgement.verdict is not DiskVerdict.WHOLE:
                self.report.fail(case, judgement, read_image(root), self._keep)
        finally:
            shutil.rmtree(root)

    async def _judge(self, root: Path, acknowledged: int, foreign: str) -> Judgement:
        if foreign:
            return Judgement(DiskVerdict.REFUSED, foreign)
        between = states(states_of(self._steps), acknowledged)
        return await judge_crash(self._make, root / DATA, *between, deeper=True)


async def _live_on(storage: LogStorage, steps: list[Step]) -> tuple[int, str]:
    """Run the steps with retries; return the number acknowledged and any violation."""
    acknowledged = 0
    try:
        await storage.open(NODE)
        for number, step in enumerate(steps, 1):
            if not await _insist(storage, step):
                return acknowledged, await _accepts_more(storage, acknowledged)
            if step.restarts:
                await storage.open(NODE)
            acknowledged = number
    except StorageError:
        pass  # Opening failed. The next start is checked instead.
    except Exception as error:
        return acknowledged, f"it raised {type(error).__name__}: {error}"
    finally:
        await storage.close()
    return acknowledged, ""


async def _insist(storage: LogStorage, step: Step) -> bool:
    for _ in range(_TRIES):
        try:
            await step.act(storage)
        except StorageError:
            await asyncio.sleep(0)
            continue
        return True
    return False


async def _accepts_more(storage: LogStorage, acknowledged: int) -> str:
    """Return a violation if a failed storage still accepts a vote."""
    try:
        await storage.write(Write(0, HardState(Term(1 << 40), None), None, None, ()))
    except StorageError:
        return ""
    return f"it took a vote after it had failed at step {acknowledged + 1}"
