"""Taking checkpoints: what a pipeline that rests is made of.

While a pipeline rests, no record is on its way, its positions are committed, and its transforms'
states hold exactly what came before these positions. So the three belong together. Most of a state
is read before, while records move: at rest only what has changed since then is read once more.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.wire import admin_pb2, checkpoint_pb2
from conveyor_operations.checkpoints.file import CheckpointWriter, Header, SavedPosition
from conveyor_operations.checkpoints.pause import PipelinePause, document_now, pausing
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.reached import reached
from conveyor_operations.checkpoints.runs import (
    LINES_AT_ONCE,
    Run,
    RunFile,
    grown_together,
    merge,
    merged,
)
from conveyor_operations.checkpoints.shared import (
    SharedCheckpoint,
    SharedHeader,
    SharedStage,
    Shelf,
)
from conveyor_operations.checkpoints.stage_states import NotCaughtUpError, StageState, states_of
from conveyor_operations.errors import (
    UnavailableError,
)
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.model import Pipeline
from conveyor_registry.model.short_pause import switched

CATCH_UP_S = 2.0
QUICK_READ_S = 0.5
READS_MAX = 4
"""What has changed during a longer read is read before the pipeline rests, too; up to so often."""
MOMENTS_MAX = 8
"""So many checkpoints are looked at for one from which it is known what has changed."""


@dataclass(slots=True)
class ReadState:
    """What was read of a stage's state.

    Attributes:
        state: Of the stage.
        since: The moment of the checkpoint since which it has changed; empty: it is all.
        files: What was read, one after the other: each has what has changed since the one before.
        mark: The moment that the last file is of; empty: the service cannot tell what changes.
        passed: Moments before that.
    """

    state: StageState
    since: str = ""
    files: list[RunFile] = field(default_factory=list)
    mark: str = ""
    passed: list[str] = field(default_factory=list)

    @property
    def stage(self) -> str:
        """Its id."""
        return self.state.stage.stage

    async def read(
        self,
        folder: Path,
        progress: Progress,
        known: Sequence[str] = (),
        reached: Sequence[bytes] | None = None,
    ) -> None:
        """Read what has changed since the last time.

        Args:
            folder: For the file.
            progress: Hears how far this is.
            known: Moments of former checkpoints, for the first time.
            reached: Where the sources go on, if the pipeline rests; see `reached`.

        Raises:
            NotCaughtUpError: The stage has handled more than the sources' positions say.
        """
        mark = secrets.token_hex(12)
        # A state that is read a second time is large: its latest changes may be many, too.
        since = await self.state.mark(
            mark, [self.mark] if self.mark else known, reached, settle=bool(self.mark)
        )
        if since is None and reached is None:
            return
        if not self.mark:
            self.since = since or ""
        elif not since:
            self.since = ""
            self.files.clear()
        number = len(self.passed)
        with RunFile(folder / f"{self.stage}.{number}") as file:
            async for some in self.state.entries(since or ""):
                await asyncio.to_thread(file.add, some)
                progress.tell(f"{self.stage}: {file.entries:,} entries are read")
        self.files.append(file)
        self.passed.append(self.mark or self.since)
        self.mark = "" if since is None else mark

    async def forget(self, *more: str) -> None:
        """Say that nobody will ask for changes since then."""
        if old := [one for one in (*self.passed, *more) if one]:
            await self.state.forget(old)


@dataclass(slots=True)
class Taken:
    """What was read of a pipeline that rested.

    Attributes:
        header: Of the checkpoint.
        states: Of its transforms.
        rest: Of the pipeline.
        rested_s: For so long it read nothing; known when it goes on.
    """

    header: Header
    states: Sequence[ReadState]
    rest: PipelinePause
    rested_s: float = 0.0


async def take_whole(
    client: RouterAdminClient,
    place: PipelineRef,
    path: Path,
    drain_timeout_s: float,
    progress: Progress,
) -> Taken:
    """Write a checkpoint into a file of its own.

    Raises:
        OperationError: The pipeline does not come to rest, or a transform does not tell its state.
        OSError: The file cannot be written.
    """
    with tempfile.TemporaryDirectory() as folder:
        async with _take(client, place, drain_timeout_s, Path(folder), progress) as taken:
            pass
        await asyncio.to_thread(_pack, taken, path)
    for one in taken.states:
        await one.forget(one.mark)
    return taken


def _pack(taken: Taken, path: Path) -> None:
    with CheckpointWriter(path, taken.header) as writer:
        for one in taken.states:
            lines = merged([file.path for file in one.files])
            while some := [*islice(lines, LINES_AT_ONCE)]:
                writer.add(one.stage, some)


async def take_shared(
    client: RouterAdminClient,
    place: PipelineRef,
    shelf: Shelf,
    drain_timeout_s: float,
    progress: Progress,
    *,
    then: Callable[[SharedCheckpoint, PipelinePause], Awaitable[None]] | None = None,
) -> tuple[SharedCheckpoint, Taken]:
    """Write a checkpoint beside others, with what has changed since them.

    Args:
        client: Of the routers.
        place: The pipeline.
        shelf: Where the others are.
        drain_timeout_s: So long it may take to come to rest.
        progress: Hears how far this is.
        then: Is done when it is stored; the pipeline rests until then.

    Raises:
        OperationError: The pipeline does not come to rest, or a transform does not tell its state.
        StoreError: It cannot be stored.
    """
    async with shelf.writing():
        known = await shelf.newest(MOMENTS_MAX)
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            async with _take(
                client, place, drain_timeout_s, folder, progress, known=known
            ) as taken:
                if then is not None:
                    written = await _store(shelf, known, taken, folder, progress)
                    await then(written, taken.rest)
            if then is None:
                written = await _store(shelf, known, taken, folder, progress)
    for one in taken.states:
        await one.forget()
    return written, taken


async def _store(
    shelf: Shelf, known: Sequence[SharedCheckpoint], taken: Taken, folder: Path, progress: Progress
) -> SharedCheckpoint:
    before = {(stage.stage, stage.mark): stage for one in known for stage in one.header.stages}
    stages, new_bytes = [], 0
    for one in taken.states:
        runs = before[one.stage, one.since].runs if one.since else ()
        added = await _add(shelf, runs, one, folder, progress)
        new_bytes += sum(run.size for run in added if run not in runs)
        changed = sum(file.entries for file in one.files)
        told = one.state.stage.model_dump()
        stages.append(SharedStage(**told, mark=one.mark, changed=changed, runs=added))
    told = taken.header.model_dump(exclude={"conveyor_checkpoint", "stages"})
    return await shelf.add(SharedHeader(**told, stages=stages, new_bytes=new_bytes))


async def _add(
    shelf: Shelf, runs: Sequence[Run], read: ReadState, folder: Path, progress: Progress
) -> Sequence[Run]:
    """Store what was read; return of which runs the state is made now."""
    whole = [] if runs else read.files[:1]
    changes = read.files[len(whole) :]
    if len(changes) > 1:
        path = folder / f"{read.stage}.changes"
        paths = [one.path for one in changes]
        changes = [await asyncio.to_thread(merge, paths, path, is_whole=False)]
    new = [one for one in (*whole, *changes) if one.entries]
    if not new:
        return runs
    count = grown_together([*(one.size for one in runs), *(one.size for one in new)])
    left = len(runs) + len(new) - count
    if count > 1:
        paths = []
        for run in runs[left:]:
            progress.tell("changes that have grown together are put into one")
            await shelf.runs.fetch(run, folder / run.name)
            paths.append(folder / run.name)
        paths += [one.path for one in new[max(0, left - len(runs)) :]]
        path = folder / f"{read.stage}.together"
        together = await asyncio.to_thread(merge, paths, path, is_whole=not left)
        new = [*new[: max(0, left - len(runs))], together]
    progress.tell("what is new is stored")
    return [*runs[:left], *[await shelf.runs.save(one) for one in new]]


@contextlib.asynccontextmanager
async def _take(
    client: RouterAdminClient,
    place: PipelineRef,
    drain_timeout_s: float,
    folder: Path,
    progress: Progress,
    *,
    known: Sequence[SharedCheckpoint] = (),
) -> AsyncIterator[Taken]:
    """Read what a checkpoint has, into files in a folder; wait until the pipeline has caught up.

    States are read while records move, and what has changed since then when the pipeline rests.
    It rests until the context ends.

    Args:
        client: Of the routers.
        place: The pipeline.
        drain_timeout_s: So long it may take to come to rest.
        folder: For the states.
        progress: Hears how far this is.
        known: Checkpoints of before, the newest first.
    """
    before = await document_now(client, place)
    states = [ReadState(one) for one in await states_of(client, place, to_save=True)]
    marks = {one.stage: [other.mark_of(one.stage) for other in known] for one in states}
    for _ in range(READS_MAX):
        began_s = time.monotonic()
        for one in states:
            await one.read(folder, progress, [*filter(None, marks[one.stage])])
        if time.monotonic() - began_s < QUICK_READ_S:
            break
    end_s = time.monotonic() + drain_timeout_s
    while True:
        began_s = time.monotonic()
        async with pausing(client, place, drain_timeout_s, drained=True) as rest:
            header, stages = await _header(client, place, rest.status)
            _check_states(place, header, before)
            try:
                for one in states:
                    await one.read(folder, progress, reached=stages[one.stage])
            except NotCaughtUpError:
                if not rest.goes_on or time.monotonic() > end_s:
                    raise
            else:
                await rest.check()
                header = header.model_copy(update={"stages": [one.state.stage for one in states]})
                taken = Taken(header, states, rest)
                yield taken
                break
        progress.say(f"pipeline {place.name} has not caught up since a crash: waiting")
        await asyncio.sleep(CATCH_UP_S)
    taken.rested_s = time.monotonic() - began_s


def _check_states(place: PipelineRef, header: Header, before: Mapping[str, Any]) -> None:
    """Refuse a checkpoint whose states were chosen by another document than it has."""
    if {**header.document["spec"], "enabled": True} != {**before["spec"], "enabled": True}:
        raise UnavailableError(
            f"somebody has changed pipeline {place.name} while its states were read",
            "repeat the command",
        )


async def _header(
    client: RouterAdminClient, place: PipelineRef, status: admin_pb2.PipelineStatusResponse
) -> tuple[Header, Mapping[str, Sequence[bytes]]]:
    """Return what a checkpoint says of a pipeline at rest, and what its stages have `reached`."""
    document = switched(await document_now(client, place), enabled=True)
    found = await positions_of(client, place, status)
    positions = [one for some in found.values() for one in some]
    stages = reached(Pipeline.of(document), positions, status.summary.storage_ids)
    del document["spec"]["enabled"]
    header = Header(
        pipeline=str(place),
        taken_ms=time.time_ns() // 1_000_000,
        document=document,
        positions=[SavedPosition.of(one) for one in positions],
        incarnation=status.summary.incarnation,
        storage_ids=dict(status.summary.storage_ids),
    )
    return header, stages


async def positions_of(
    client: RouterAdminClient, place: PipelineRef, status: admin_pb2.PipelineStatusResponse
) -> dict[str, list[checkpoint_pb2.Position]]:
    """Return where each source reads, by stage. One that is pushed to has no positions."""
    found = {}
    for stage in status.stages:
        if stage.kind == "Source":
            with contextlib.suppress(NotFoundError):
                answer = await client.seek(
                    place.name, namespace=place.namespace, stage=stage.stage, dry_run=True
                )
                found[stage.stage] = list(answer.before)
    return found
