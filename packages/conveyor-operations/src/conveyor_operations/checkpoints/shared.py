"""Incremental checkpoints, which share unchanged data in a directory or bucket.

```text
default/shop/20261221T160000Z.checkpoint    one gzip-compressed line of JSON: the header, which
                                            lists the runs of each stage (see `runs`)
default/shop/segments/RUN-000000            a part of a run
default/shop/writing/MILLISECONDS-NUMBER    a marker: a checkpoint is being taken
default/shop/fence/INCARNATION/             the schedule's state (see `fenced_store`)
```

The header is written last, so every run that it refers to exists. Pruning deletes checkpoints and
then their unreferenced runs, unless a marker shows an active writer that may need them. A writer
creates its marker before it lists the checkpoints, and pruning deletes checkpoints before it lists
the markers. A writer therefore never sees a checkpoint whose runs are about to be deleted.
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
"""A marker older than this is assumed to belong to a writer that was killed."""


class SharedStage(SavedStage):
    """A transform whose state is stored in runs."""

    mark: str = ""
    """The service's name for this point in time; see `conveyor_sdk.state.checkpoints.changes`."""
    changed: int = 0
    """The number of entries changed since the previous checkpoint, or all if there was none."""
    runs: Sequence[Run] = Field(default=())


class SharedHeader(Header):
    """The header of an incremental checkpoint."""

    conveyor_checkpoint: int = FORMAT
    new_bytes: int = 0
    """The bytes written for this checkpoint."""
    stages: Sequence[SharedStage] = Field(default=())


class SharedCheckpoint:
    """An incremental checkpoint whose header has been read.

    Attributes:
        name: The path or URL by which it is restored.
        header: The checkpoint's metadata.
        entries: The number of entries written for each stage.
    """

    def __init__(self, name: str, header: SharedHeader) -> None:
        self.name = name
        self.header = header
        self.entries = {one.stage: one.changed for one in header.stages}
        self._files: dict[str, Sequence[Path]] = {}
        self._origin: tuple[StoredRuns, Path] | None = None

    @property
    def size(self) -> int:
        """The stored size of all runs that the checkpoint refers to, in bytes."""
        return sum(run.size for stage in self.header.stages for run in stage.runs)

    @property
    def new_bytes(self) -> int:
        """The bytes written for this checkpoint."""
        return self.header.new_bytes

    @property
    def stages(self) -> Sequence[str]:
        """The stages that have state entries."""
        return [one.stage for one in self.header.stages if one.runs]

    def mark_of(self, stage: str) -> str:
        """Return the mark under which a stage's service knows this checkpoint."""
        return next((one.mark for one in self.header.stages if one.stage == stage), "")

    def fetched_from(self, runs: StoredRuns, directory: Path) -> Self:
        """Set where the runs are stored and where to download them, and return this checkpoint."""
        self._origin = runs, directory
        return self

    async def fetch(self, stages: Collection[str]) -> None:
        """Download the runs of these stages for `of_stage`, unless that was already done.

        Raises:
            StoreError: A run is unreadable or incomplete.
        """
        assert self._origin is not None
        runs, directory = self._origin
        for stage in self.header.stages:
            if stage.stage in stages and stage.stage not in self._files:
                for run in stage.runs:
                    await runs.fetch(run, directory / run.name)
                self._files[stage.stage] = [directory / run.name for run in stage.runs]

    def of_stage(self, stage: str) -> Iterator[Entry]:
        """Yield the entries of a stage that was fetched."""
        for line in merged(self._files[stage] if stage in self.stages else ()):
            yield Entry(stage, *line)


class CheckpointStore(NamedTuple):
    """The location of one pipeline's checkpoints in a directory or bucket."""

    store: ControlStore
    prefix: str
    """The prefix of their keys, such as `default/shop/`."""
    name: str
    """The prefix of their names: `checkpoints/default/shop/` or
    `s3://backups/prod#default/shop/`.
    """

    @property
    def runs(self) -> StoredRuns:
        """The runs that hold the checkpoints' state."""
        return StoredRuns(self.store, self.prefix)

    @property
    def markers(self) -> str:
        """The prefix of the writers' markers."""
        return f"{self.prefix}writing/"

    async def read(self, moment: str) -> SharedCheckpoint:
        """Read a checkpoint's header, given the last component of its name.

        Raises:
            UnreadableObject: The checkpoint does not exist.
            CheckpointError: The object is not a checkpoint, or a newer release wrote it.
        """
        body = await self.store.read(f"{self.prefix}{moment}")
        name = f"{self.name}{moment}"
        if body is None:
            raise UnreadableObject(f"checkpoint {name} does not exist")
        return SharedCheckpoint(name, header_of(name, body))

    async def newest(self, most: int) -> Sequence[SharedCheckpoint]:
        """Return up to `most` of the newest checkpoints, skipping corrupt or incomplete ones."""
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
        """Store the header of a checkpoint whose runs are already stored.

        Raises:
            StoreError: The write failed, or its outcome is unknown.
        """
        body = gzip.compress(json_text.dumps(header.model_dump(mode="json")) + b"\n")
        for second in range(header.taken_ms // 1_000, header.taken_ms // 1_000 + 60):
            moment = time.strftime(f"%Y%m%dT%H%M%SZ{SUFFIX}", time.gmtime(second))
            if await self.store.create(f"{self.prefix}{moment}", body):
                return SharedCheckpoint(f"{self.name}{moment}", header)
        raise StoreUnavailable(
            f"cannot name the checkpoint: {self.name} already has one for each of the next 60 "
            "seconds"
        )

    async def remove(self, checkpoint: SharedCheckpoint) -> None:
        """Delete a checkpoint. The next `keep` deletes its unreferenced runs."""
        await self.store.delete([f"{self.prefix}{checkpoint.name.removeprefix(self.name)}"])

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Keep other processes from deleting runs inside the context."""
        note = f"{self.markers}{time.time_ns() // 1_000_000}-{secrets.token_hex(6)}"
        await self.store.create(note, b"")
        try:
            yield
        finally:
            await self.store.delete([note])

    async def keep(self, count: int) -> None:
        """Delete all but the newest `count` checkpoints, and all unreferenced runs.

        Raises:
            StoreError: A deletion failed. The next call completes it.
            CheckpointError: A checkpoint is unreadable, so the runs that it needs are unknown.
        """
        moments = sorted(await self._moments(), reverse=True)
        await self.store.delete([f"{self.prefix}{one}" for one in moments[count:]])
        await self.delete_unreferenced_runs()

    async def delete_unreferenced_runs(self) -> None:
        """Delete the runs that no checkpoint or active writer needs. Raises like `keep`."""
        runs = await self.runs.parts()
        if await self._has_active_writer():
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

    async def _has_active_writer(self) -> bool:
        """Return whether a writer's marker exists, and delete expired markers."""
        notes = await self.store.list(self.markers)
        now_ms = time.time_ns() // 1_000_000
        old = [
            one
            for one in notes
            if now_ms - int(one.rpartition("/")[2].partition("-")[0]) > WRITING_MS_MAX
        ]
        await self.store.delete(old)
        return len(notes) > len(old)


def header_of(name: str, body: bytes) -> SharedHeader:
    """Parse the header of an incremental checkpoint.

    Raises:
        CheckpointError: The object is not a checkpoint, or a newer release wrote it.
    """
    try:
        text = gzip.decompress(body)
    except (OSError, EOFError) as error:
        raise CheckpointError(f"{name} is not a checkpoint, or is truncated") from error
    return parsed(name, text, SharedHeader, FORMAT)
