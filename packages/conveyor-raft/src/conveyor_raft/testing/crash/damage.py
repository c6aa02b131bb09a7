"""Damages stored files by flipping bits, truncating them or deleting them.

The storage is closed cleanly or killed after a random acknowledged step, and then one file is
damaged. The storage must either report the damage or show that nothing was lost.

A third variant simulates a power cut that drops all unflushed data, including the latest seals. A
bit flip in the last transactions of the write-ahead log is then indistinguishable from a torn
write, but every earlier flip must be detected.
"""

from __future__ import annotations

import random
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path

from conveyor_raft.testing.crash.images import PLAN_LENGTH, replayed
from conveyor_raft.testing.crash.lives import DATA, find_storage, record, states_of
from conveyor_raft.testing.crash.operations import SECTOR_BYTES, Image, Mark, write_image
from conveyor_raft.testing.crash.plan import State, make_plan
from conveyor_raft.testing.crash.report import Case, Report
from conveyor_raft.testing.crash.verdict import DiskVerdict, Judgement, judge_damage

_UNIMPORTANT = ("LOCK",)
_WAL = "-wal"
_BAD = {DiskVerdict.LOST, DiskVerdict.REFUSED}


class _Nothing(random.Random):
    """A random source that makes a crash drop all unflushed data."""

    def randrange(self, *_: int) -> int:  # type: ignore[override]
        return 0

    def random(self) -> float:
        return 1.0


class DamageRun:
    """Runs a storage once and damages its files in many ways."""

    def __init__(self, seed: int, scratch: Path, keep: Path, storage: str) -> None:
        self._seed = seed
        self._chance = random.Random(seed)
        self._scratch = scratch
        self._keep = keep
        self._make = find_storage(storage)
        self.report = Report()

    async def run(self, damages: int) -> Report:
        """Damage the files left by a clean shutdown, a kill and a power cut."""
        steps = make_plan(self._seed, PLAN_LENGTH)
        recorder = await record(self._make, self._scratch / "life", steps)
        shutil.rmtree(self._scratch / "life")
        known = states_of(steps)
        operations = recorder.operations
        marks = [n for n, operation in enumerate(operations, 1) if isinstance(operation, Mark)]
        disk, _ = replayed(operations)
        await self._damage("closed", disk.now(), known, damages // 3)
        disk, acknowledged = replayed(operations[: self._chance.choice(marks[len(marks) // 4 :])])
        history = known[: acknowledged + 1]
        await self._damage("killed", disk.now(), history, damages // 3)
        await self._flip_unsealed(disk.crash(_Nothing()), history, damages // 3)
        return self.report

    async def _damage(self, end: str, image: Image, history: list[State], number: int) -> None:
        for what, damaged in self._damages(image, number):
            judgement = await self._judge(damaged, history)
            self.report.count(f"{what.partition(' ')[0]} of {end}", judgement.verdict.value)
            if judgement.verdict in _BAD:
                case = self._case(history, f"{what} {end}")
                self.report.fail(case, judgement, damaged, self._keep)

    async def _flip_unsealed(self, image: Image, history: list[State], number: int) -> None:
        """Flip bits of a write-ahead log whose last seals are lost."""
        logs = [path for path, content in image.items() if path.endswith(_WAL) and content]
        for path in logs:
            content = image[path]
            assert content is not None
            certain = _last_transactions(content)
            for _ in range(number):
                position = self._chance.randrange(len(content))
                damaged = {**image, path: _flipped(content, position, self._chance.randrange(8))}
                judgement = await self._judge(damaged, history)
                if position < certain:
                    self.report.count("flips without seals", judgement.verdict.value)
                else:
                    noticed = (
                        "noticed" if judgement.verdict is DiskVerdict.SUSPECT else "as if torn"
                    )
                    self.report.count("flips without seals, at the very end", noticed)
                if judgement.verdict in _BAD and position < certain:
                    case = self._case(history, f"flip {path} {position} unsealed")
                    self.report.fail(case, judgement, damaged, self._keep)

    def _case(self, history: list[State], what: str) -> Case:
        return Case("damage", self._seed, PLAN_LENGTH, len(history) - 1, what)

    async def _judge(self, image: Image, history: list[State]) -> Judgement:
        root = self._scratch / "damaged"
        write_image(image, root)
        try:
            return await judge_damage(self._make, root / DATA, history)
        finally:
            shutil.rmtree(root)

    def _damages(self, image: Image, number: int) -> Iterator[tuple[str, Image]]:
        files = [
            path
            for path, content in image.items()
            if content and path.rpartition("/")[2] not in _UNIMPORTANT
        ]
        for path in files:
            yield f"gone {path}", {name: data for name, data in image.items() if name != path}
        for _ in range(number):
            path = self._chance.choice(files)
            content = image[path]
            assert content is not None
            if self._chance.random() < 0.2:
                size = self._chance.randrange(0, len(content), SECTOR_BYTES)
                yield f"cut {path} {size}", {**image, path: content[:size]}
                continue
            # Favor headers, which are small but critical.
            near = self._chance.random() < 0.3
            position = self._chance.randrange(min(len(content), 128) if near else len(content))
            flipped = _flipped(content, position, self._chance.randrange(8))
            yield f"flip {path} {position}", {**image, path: flipped}


def _flipped(content: bytes, position: int, bit: int) -> bytes:
    copy = bytearray(content)
    copy[position] ^= 1 << bit
    return bytes(copy)


def _last_transactions(wal: bytes) -> int:
    """Return the offset of the last two transactions in a write-ahead log."""
    (page_bytes,) = struct.unpack_from(">I", wal, 8)
    salts = wal[16:24]
    ends = [32]
    position = 32
    while position + 24 + page_bytes <= len(wal):
        _, commit = struct.unpack_from(">II", wal, position)
        if wal[position + 8 : position + 16] != salts:
            break
        position += 24 + page_bytes
        if commit:
            ends.append(position)
    return ends[max(0, len(ends) - 3)]
