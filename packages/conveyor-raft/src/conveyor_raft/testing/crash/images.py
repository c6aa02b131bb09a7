"""Crash images: the disk states that a power cut during a recorded run can leave.

At a random operation, a random subset of the unflushed data is kept. The storage is opened on that
image, and sometimes written to and reopened. For some images, the recovery is itself recorded and
interrupted by a second crash.
"""

from __future__ import annotations

import random
import shutil
from pathlib import Path

from conveyor_raft.testing.crash.lives import DATA, find_storage, record, states_of
from conveyor_raft.testing.crash.operations import Disk, Image, Mark, Operation, write_image
from conveyor_raft.testing.crash.plan import NODE, State, make_plan
from conveyor_raft.testing.crash.recorder import recording
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import (
    DiskVerdict,
    Judgement,
    MakeStorage,
    judge_crash,
    states,
)

PLAN_LENGTH = 40
_DEEPER_EVERY = 8
_RECOVERY_EVERY = 40
_RECOVERY_IMAGES = 8


class ImageRun:
    """Records one run and checks many crash images of it."""

    def __init__(self, seed: int, scratch: Path, keep: Path, storage: str) -> None:
        self._seed = seed
        self._chance = random.Random(seed)
        self._scratch = scratch
        self._keep = keep
        self._make = find_storage(storage)
        self._number = 0
        self.report = Report()

    async def run(self, part: str, images: int, recorded_with: str | None = None) -> Report:
        """Record a run, optionally with another storage, and check its crash images."""
        steps = make_plan(self._seed, PLAN_LENGTH)
        make = self._make if recorded_with is None else find_storage(recorded_with)
        recorder = await record(make, self._scratch / "life", steps)
        shutil.rmtree(self._scratch / "life")
        known = states_of(steps)
        for position, number in sorted(self._positions(len(recorder.operations), images).items()):
            await self._at(part, recorder.operations, position, number, known)
        return self.report

    def _positions(self, length: int, images: int) -> dict[int, int]:
        positions: dict[int, int] = {}
        for _ in range(images):
            position = self._chance.randint(1, length)
            positions[position] = positions.get(position, 0) + 1
        return positions

    async def _at(
        self, part: str, operations: list[Operation], position: int, number: int, known: list[State]
    ) -> None:
        disk, acknowledged = replayed(operations[:position])
        between = states(known, acknowledged)
        what = f"after operation {position} {type(operations[position - 1]).__name__}"
        case = Case("crash", self._seed, PLAN_LENGTH, acknowledged, what)
        for _ in range(number):
            self._number += 1
            image = disk.crash(self._chance)
            if self._number % _RECOVERY_EVERY == 0:
                await self._recover(f"{part} of recoveries", image, case, between)
            deeper = self._number % _DEEPER_EVERY == 0
            await self._judge(part, image, case, between, deeper=deeper)

    async def _judge(
        self, part: str, image: Image, case: Case, between: tuple[State, State], *, deeper: bool
    ) -> None:
        judgement = await judged(self._make, image, self._scratch / "image", between, deeper=deeper)
        self.report.count(part, judgement.verdict.value)
        if judgement.verdict is not DiskVerdict.WHOLE:
            self.report.fail(case, judgement, image, self._keep)

    async def _recover(
        self, part: str, image: Image, case: Case, between: tuple[State, State]
    ) -> None:
        """Crash again while the storage recovers from the first crash."""
        root = self._scratch / "recovery"
        write_image(image, root)
        with recording(root) as recorder:
            storage = self._make(root / DATA)
            await storage.open(NODE)
            await storage.close()
        shutil.rmtree(root)
        for _ in range(_RECOVERY_IMAGES):
            position = self._chance.randint(0, len(recorder.operations))
            disk = Disk(image)
            for operation in recorder.operations[:position]:
                disk.apply(operation)
            second = disk.crash(self._chance)
            await self._judge(part, second, case, between, deeper=False)


def replayed(operations: list[Operation]) -> tuple[Disk, int]:
    """Return the disk after the operations and the number of acknowledged steps."""
    disk, acknowledged = Disk(), 0
    for operation in operations:
        disk.apply(operation)
        if isinstance(operation, Mark):
            acknowledged = operation.steps
    return disk, acknowledged


async def judged(
    make: MakeStorage, image: Image, root: Path, between: tuple[State, State], *, deeper: bool
) -> Judgement:
    """Write an image to a real disk and check how the storage recovers from it."""
    write_image(image, root)
    try:
        return await judge_crash(make, root / DATA, *between, deeper=deeper)
    finally:
        shutil.rmtree(root)
