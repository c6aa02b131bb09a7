"""Checkpoints that share what has not changed: in a folder or a bucket.

    default/shop/20261221T160000Z.checkpoint    one line of JSON, compressed by gzip: what it is of,
                                                and which runs its states are made of (`runs`)
    default/shop/segments/RUN-000000            a part of a run
    default/shop/writing/MILLISECONDS-NUMBER    somebody takes a checkpoint just now

A checkpoint is written last, so whatever it names is there. When checkpoints are removed, runs that
no other one names go, too: unless somebody is writing, who may need them. Such a note begins before
its writer looks at the checkpoints that there are, and those that go have gone before the notes are
looked at. So a writer sees none whose runs are about to go.
"""

from __future__ import annotations

import asyncio
import gzip
import secrets
import time
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple, Self

from pydantic import Field

from conveyor_control.errors import StoreUnavailable, UnreadableObject
from conveyor_control.store.base import ControlStore
from conveyor_operations.checkpoints.file import (
    SUFFIX,
    CheckpointError,
    Entry,
    Header,
    SavedStage,
    parsed,
)
from conveyor_operations.checkpoints.runs import Run, StoredRuns, merged
from conveyor_sdk.values import json_text

FORMAT = 2
READ_AT_ONCE = 16
WRITING_MS_MAX = 24 * 3_600_000
"""A note of somebody who writes for longer is that of one who was killed."""


class SharedStage(SavedStage):
    """A transform whose state is in runs."""

    mark: str = ""
    """The moment, as the service knows it; see `conveyor_sdk.state.checkpoints.changes`."""
    changed: int = 0
    """So many entries have changed since the checkpoint before; all, if there was none."""
    runs: Sequence[Run] = Field(default=())


class SharedHeader(Header):
    """What such a checkpoint is of."""

    conveyor_checkpoint: int = FORMAT
    new_bytes: int = 0
    """So much was written for it."""
    stages: Sequence[SharedStage] = Field(default=())


class SharedCheckpoint:
    """One that was read.

    Attributes:
        name: By which it is restored.
        header: What it is of.
        entries: How many each stage has written for it.
    """

    def __init__(self, name: str, header: SharedHeader) -> None:
        self.name = name
        self.header = header
        self.entries = {one.stage: one.changed for one in header.stages}
        self._files: dict[str, Sequence[Path]] = {}
        self._origin: tuple[StoredRuns, Path] | None = None

    @property
    def size(self) -> int:
        """How large its states are together, as they are stored."""
        return sum(run.size for stage in self.header.stages for run in stage.runs)

    @property
    def new_bytes(self) -> int:
        """How much was written for it."""
        return self.header.new_bytes

    @property
    def stages(self) -> Sequence[str]:
        """Those of which it has something."""
        return [one.stage for one in self.header.stages if one.runs]

    def mark_of(self, stage: str) -> str:
        """Return the name of its moment, as the service of a stage knows it."""
        return next((one.mark for one in self.header.stages if one.stage == stage), "")

    def fetched_from(self, runs: StoredRuns, folder: Path) -> Self:
        """Return it, with where its states are and a folder that can take copies of them."""
        self._origin = runs, folder
        return self

    async def fetch(self, stages: Collection[str]) -> None:
        """Copy the states of some stages here, for `of_stage`, unless they are here.

        Raises:
            StoreError: They cannot be read, or are not whole.
        """
        assert self._origin is not None
        runs, folder = self._origin
        for stage in self.header.stages:
            if stage.stage in stages and stage.stage not in self._files:
                for run in stage.runs:
                    await runs.fetch(run, folder / run.name)
                self._files[stage.stage] = [folder / run.name for run in stage.runs]

    def of_stage(self, stage: str) -> Iterator[Entry]:
        """Yield the entries of a stage that was fetched."""
        for line in merged(self._files[stage] if stage in self.stages else ()):
            yield Entry(stage, *line)


class Shelf(NamedTuple):
    """Where the checkpoints of one pipeline are."""

    store: ControlStore
    prefix: str
    """Before their keys: `default/shop/`."""
    name: str
    """Before their names: `checkpoints/default/shop/`, or `s3://backups/prod#default/shop/`."""

    @property
    def runs(self) -> StoredRuns:
        """Their states."""
        return StoredRuns(self.store, self.prefix)

    async def read(self, moment: str) -> SharedCheckpoint:
        """Return one, by the end of its name.

        Raises:
            UnreadableObject: There is none.
            CheckpointError: It is none, or a later release has written it.
        """
        body = await self.store.read(f"{self.prefix}{moment}")
        name = f"{self.name}{moment}"
        if body is None:
            raise UnreadableObject(f"there is no checkpoint {name}")
        return SharedCheckpoint(name, header_of(name, body))

    async def newest(self, most: int) -> Sequence[SharedCheckpoint]:
        """Return some, the newest first; those that are damaged or lack a part are left out."""
        found = []
        parts = await self.runs.parts()
        for moment in sorted(await self._moments(), reverse=True)[:most]:
            try:
                one = await self.read(moment)
            except (CheckpointError, UnreadableObject):
                continue
            runs = [run for stage in one.header.stages for run in stage.runs]
            if all(len(parts.get(run.name, ())) == len(run.parts) for run in runs):
                found.append(one)
        return found

    async def add(self, header: SharedHeader) -> SharedCheckpoint:
        """Write one, whose runs are there.

        Raises:
            StoreError: It is not there, or nobody knows.
        """
        body = gzip.compress(json_text.dumps(header.model_dump(mode="json")) + b"\n")
        for second in range(header.taken_ms // 1_000, header.taken_ms // 1_000 + 60):
            moment = time.strftime(f"%Y%m%dT%H%M%SZ{SUFFIX}", time.gmtime(second))
            if await self.store.create(f"{self.prefix}{moment}", body):
                return SharedCheckpoint(f"{self.name}{moment}", header)
        raise StoreUnavailable(f"{self.name} has a checkpoint of each second of a minute")

    async def remove(self, checkpoint: SharedCheckpoint) -> None:
        """Remove one; runs that no other one names go with the next `keep`."""
        await self.store.delete([f"{self.prefix}{checkpoint.name.removeprefix(self.name)}"])

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Keep others from removing runs meanwhile."""
        note = f"{self.prefix}writing/{time.time_ns() // 1_000_000}-{secrets.token_hex(6)}"
        await self.store.create(note, b"")
        try:
            yield
        finally:
            await self.store.delete([note])

    async def keep(self, count: int) -> None:
        """Remove all but the newest ones, and what none of them names.

        Raises:
            StoreError: Some of it is left for the next time.
            CheckpointError: One cannot be read, so nobody knows what it names.
        """
        moments = sorted(await self._moments(), reverse=True)
        await self.store.delete([f"{self.prefix}{one}" for one in moments[count:]])
        runs = await self.runs.parts()
        if await self._somebody_writes():
            return
        left = await self._moments()
        for first in range(0, len(left), READ_AT_ONCE):
            some = await asyncio.gather(*map(self.read, left[first : first + READ_AT_ONCE]))
            for one in some:
                for stage in one.header.stages:
                    for run in stage.runs:
                        runs.pop(run.name, None)
        await self.store.delete([key for keys in runs.values() for key in keys])

    async def _moments(self) -> list[str]:
        keys = await self.store.list(self.prefix)
        names = [key.removeprefix(self.prefix) for key in keys]
        return [one for one in names if "/" not in one and one.endswith(SUFFIX)]

    async def _somebody_writes(self) -> bool:
        """Whether there is a note of it; those of the dead are removed."""
        notes = await self.store.list(f"{self.prefix}writing/")
        now_ms = time.time_ns() // 1_000_000
        old = [
            one
            for one in notes
            if now_ms - int(one.rpartition("/")[2].partition("-")[0]) > WRITING_MS_MAX
        ]
        await self.store.delete(old)
        return len(notes) > len(old)


def header_of(name: str, body: bytes) -> SharedHeader:
    """Return what a checkpoint says of itself.

    Raises:
        CheckpointError: It is none, or a later release has written it.
    """
    try:
        text = gzip.decompress(body)
    except (OSError, EOFError) as error:
        raise CheckpointError(f"{name} is no checkpoint, or a part is missing") from error
    return parsed(name, text, SharedHeader, FORMAT)
