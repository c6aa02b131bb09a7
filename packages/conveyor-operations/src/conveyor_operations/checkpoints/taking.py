"""Take a consistent checkpoint of a pipeline.

While a pipeline is paused and drained, no record is in flight, its positions are committed, and its
transforms' state reflects exactly the records before those positions. To keep the pause short, most
of the state is read beforehand, while records flow. During the pause, only the changes since then
are read.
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
from conveyor_operations.checkpoints.pause import (
    PipelinePause,
    ScheduledPause,
    document_now,
    pausing,
)
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.reached import reached
from conveyor_operations.checkpoints.runs import (
    LINES_AT_ONCE,
    Run,
    RunFile,
    merge,
    merged,
    runs_to_merge,
)
from conveyor_operations.checkpoints.shared import (
    CheckpointStore,
    SharedCheckpoint,
    SharedHeader,
    SharedStage,
)
from conveyor_operations.checkpoints.stage_states import (
    Connect,
    NotCaughtUpError,
    StageState,
    states_of,
)
from conveyor_operations.errors import (
    UnavailableError,
)
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.model import Pipeline
from conveyor_registry.model.short_pause import switched

CATCH_UP_S = 2.0
QUICK_READ_S = 0.5
READS_MAX = 4
"""The maximum number of passes before the pause. Each reads the changes made during the last."""
MOMENTS_MAX = 8
"""How many recent checkpoints are considered as the base for an incremental one."""


@dataclass(slots=True)
class ReadState:
    """The part of a stage's state that has been read so far.

    Attributes:
        state: The stage's state.
        since: The mark of the base checkpoint, or an empty string if the whole state was read.
        files: The runs that were read, in order. Each holds the changes since the previous one.
        mark: The mark of the last run, or an empty string if the service does not track changes.
        passed: The earlier marks.
    """

    state: StageState
    since: str = ""
    files: list[RunFile] = field(default_factory=list)
    mark: str = ""
    passed: list[str] = field(default_factory=list)

    @property
    def stage(self) -> str:
        """The stage ID."""
        return self.state.stage.stage

    async def read(
        self,
        directory: Path,
        progress: Progress,
        known: Sequence[str] = (),
        reached: Sequence[bytes] | None = None,
    ) -> None:
        """Read the changes since the previous read.

        Args:
            directory: The directory for the run file.
            progress: Receives progress messages.
            known: The marks of earlier checkpoints, which the first read may use as its base.
            reached: The record IDs at which the sources resume, if the pipeline is paused.

        Raises:
            NotCaughtUpError: The state includes records beyond the sources' positions.
        """
        mark = secrets.token_hex(12)
        # A state that needs a second pass is large, so its most recent changes may be large too.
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
        with RunFile(directory / f"{self.stage}.{number}") as file:
            async for some in self.state.entries(since or ""):
                await asyncio.to_thread(file.add, some)
                progress.tell(f"{self.stage}: {file.entries:,} entries read")
        self.files.append(file)
        self.passed.append(self.mark or self.since)
        self.mark = "" if since is None else mark

    async def forget(self, *more: str) -> None:
        """Let the service stop tracking changes for the earlier marks, and for `more`."""
        if old := [one for one in (*self.passed, *more) if one]:
            await self.state.forget(old)


@dataclass(slots=True)
class Taken:
    """The data captured from a paused pipeline.

    Attributes:
        header: The checkpoint's metadata.
        states: The state of each stateful transform.
        pause: The pipeline's pause.
        paused_s: The length of the pause, which is set when the pipeline resumes.
    """

    header: Header
    states: Sequence[ReadState]
    pause: PipelinePause
    paused_s: float = 0.0


async def take_whole(
    client: RouterAdminClient,
    ref: PipelineRef,
    path: Path,
    drain_timeout_s: float,
    progress: Progress,
) -> Taken:
    """Write a self-contained checkpoint to a file.

    Raises:
        OperationError: The pipeline did not drain, or a transform's state cannot be read.
        OSError: The file cannot be written.
    """
    with tempfile.TemporaryDirectory() as directory:
        async with _take(client, ref, drain_timeout_s, Path(directory), progress) as taken:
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
    ref: PipelineRef,
    shelf: CheckpointStore,
    drain_timeout_s: float,
    progress: Progress,
    *,
    then: Callable[[SharedCheckpoint, PipelinePause], Awaitable[None]] | None = None,
    scheduled: ScheduledPause | None = None,
    connect: Connect = sidecar_channel,
) -> tuple[SharedCheckpoint, Taken]:
    """Write an incremental checkpoint, with only the changes since an earlier one.

    Args:
        client: The client for the routers.
        ref: The pipeline.
        shelf: The location of the pipeline's checkpoints.
        drain_timeout_s: How long the pipeline may take to drain.
        progress: Receives progress messages.
        then: Called once the checkpoint is stored. If given, the pipeline stays paused until it
            returns.
        scheduled: The conditions of a scheduled checkpoint, which pauses at most once.
        connect: Opens the channels to sidecars.

    Raises:
        OperationError: The pipeline did not drain, or a transform's state cannot be read.
        StoreError: The checkpoint cannot be stored.
    """
    async with shelf.writing():
        known = await shelf.newest(MOMENTS_MAX)
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            async with _take(
                client,
                ref,
                drain_timeout_s,
                directory,
                progress,
                known=known,
                scheduled=scheduled,
                connect=connect,
            ) as taken:
                if then is not None:
                    written = await _store(shelf, known, taken, directory, progress)
                    await then(written, taken.pause)
            if then is None:
                written = await _store(shelf, known, taken, directory, progress)
    for one in taken.states:
        await one.forget()
    return written, taken


async def _store(
    shelf: CheckpointStore,
    known: Sequence[SharedCheckpoint],
    taken: Taken,
    directory: Path,
    progress: Progress,
) -> SharedCheckpoint:
    before = {(stage.stage, stage.mark): stage for one in known for stage in one.header.stages}
    stages, new_bytes = [], 0
    for one in taken.states:
        runs = before[one.stage, one.since].runs if one.since else ()
        added = await _add(shelf, runs, one, directory, progress)
        new_bytes += sum(run.size for run in added if run not in runs)
        changed = sum(file.entries for file in one.files)
        told = one.state.stage.model_dump()
        stages.append(SharedStage(**told, mark=one.mark, changed=changed, runs=added))
    told = taken.header.model_dump(exclude={"conveyor_checkpoint", "stages"})
    return await shelf.add(SharedHeader(**told, stages=stages, new_bytes=new_bytes))


async def _add(
    shelf: CheckpointStore,
    runs: Sequence[Run],
    read: ReadState,
    directory: Path,
    progress: Progress,
) -> Sequence[Run]:
    """Store the new runs, merging where due, and return all runs that now make up the state."""
    whole = [] if runs else read.files[:1]
    changes = read.files[len(whole) :]
    if len(changes) > 1:
        path = directory / f"{read.stage}.changes"
        paths = [one.path for one in changes]
        changes = [await asyncio.to_thread(merge, paths, path, is_whole=False)]
    new = [one for one in (*whole, *changes) if one.entries]
    if not new:
        return runs
    count = runs_to_merge([*(one.size for one in runs), *(one.size for one in new)])
    left = len(runs) + len(new) - count
    if count > 1:
        paths = []
        for run in runs[left:]:
            progress.tell("merging earlier changes")
            await shelf.runs.fetch(run, directory / run.name)
            paths.append(directory / run.name)
        paths += [one.path for one in new[max(0, left - len(runs)) :]]
        path = directory / f"{read.stage}.together"
        together = await asyncio.to_thread(merge, paths, path, is_whole=not left)
        new = [*new[: max(0, left - len(runs))], together]
    progress.tell("storing the changes")
    return [*runs[:left], *[await shelf.runs.save(one) for one in new]]


@contextlib.asynccontextmanager
async def _take(
    client: RouterAdminClient,
    ref: PipelineRef,
    drain_timeout_s: float,
    directory: Path,
    progress: Progress,
    *,
    known: Sequence[SharedCheckpoint] = (),
    scheduled: ScheduledPause | None = None,
    connect: Connect = sidecar_channel,
) -> AsyncIterator[Taken]:
    """Capture a checkpoint into local files, and keep the pipeline paused inside the context.

    State is read while records flow, and the remaining changes are read during the pause. If the
    pipeline is still replaying records after a crash, it is resumed and the pause is retried.

    Args:
        client: The client for the routers.
        ref: The pipeline.
        drain_timeout_s: How long the pipeline may take to drain.
        directory: The directory for the run files.
        progress: Receives progress messages.
        known: Earlier checkpoints, newest first.
        scheduled: The conditions of a scheduled checkpoint, which pauses at most once.
        connect: Opens the channels to sidecars.
    """
    before = await document_now(client, ref)
    states = [ReadState(one) for one in await states_of(client, ref, to_save=True, connect=connect)]
    marks = {one.stage: [other.mark_of(one.stage) for other in known] for one in states}
    for _ in range(READS_MAX):
        began_s = time.monotonic()
        for one in states:
            await one.read(directory, progress, [*filter(None, marks[one.stage])])
        if time.monotonic() - began_s < QUICK_READ_S:
            break
    end_s = time.monotonic() + drain_timeout_s
    while True:
        began_s = time.monotonic()
        async with pausing(
            client, ref, drain_timeout_s, drained=True, scheduled=scheduled
        ) as pause:
            header, stages = await _header(client, ref, pause.status)
            _check_states(ref, header, before)
            try:
                for one in states:
                    await one.read(directory, progress, reached=stages[one.stage])
            except NotCaughtUpError:
                if scheduled or not pause.resumes or time.monotonic() > end_s:
                    raise
            else:
                await pause.check()
                header = header.model_copy(update={"stages": [one.state.stage for one in states]})
                taken = Taken(header, states, pause)
                yield taken
                break
        progress.say(f"waiting for pipeline {ref.name} to catch up after a crash")
        await asyncio.sleep(CATCH_UP_S)
    taken.paused_s = time.monotonic() - began_s


def _check_states(ref: PipelineRef, header: Header, before: Mapping[str, Any]) -> None:
    """Reject the checkpoint if the pipeline's document changed after its states were selected."""
    if {**header.document["spec"], "enabled": True} != {**before["spec"], "enabled": True}:
        raise UnavailableError(
            f"pipeline {ref.name} was changed while its state was being read",
            "retry",
        )


async def _header(
    client: RouterAdminClient, ref: PipelineRef, status: admin_pb2.PipelineStatusResponse
) -> tuple[Header, Mapping[str, Sequence[bytes]]]:
    """Return the header for a paused pipeline, and the record IDs from `reached` for each stage."""
    document = switched(await document_now(client, ref), enabled=True)
    found = await positions_of(client, ref, status)
    positions = [one for some in found.values() for one in some]
    summary = status.summary
    stages = reached(Pipeline.of(document), positions, summary.storage_ids, summary.table_stages)
    del document["spec"]["enabled"]
    header = Header(
        pipeline=str(ref),
        taken_ms=time.time_ns() // 1_000_000,
        document=document,
        positions=[SavedPosition.of(one) for one in positions],
        incarnation=status.summary.incarnation,
        storage_ids=dict(status.summary.storage_ids),
    )
    return header, stages


async def positions_of(
    client: RouterAdminClient, ref: PipelineRef, status: admin_pb2.PipelineStatusResponse
) -> dict[str, list[checkpoint_pb2.Position]]:
    """Return the positions of each source stage. A push source has none."""
    found = {}
    for stage in status.stages:
        if stage.kind == "Source":
            with contextlib.suppress(NotFoundError):
                answer = await client.seek(
                    ref.name, namespace=ref.namespace, stage=stage.stage, dry_run=True
                )
                found[stage.stage] = list(answer.before)
    return found
