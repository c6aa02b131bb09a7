"""Save a checkpoint to a file, a directory or a bucket, and prune older ones."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.checkpoints.file import Checkpoint, CheckpointError
from conveyor_operations.checkpoints.locations import AnyCheckpoint, is_bucket, store_failures
from conveyor_operations.checkpoints.progress import Progress, Say
from conveyor_operations.checkpoints.reports import Reporter
from conveyor_operations.checkpoints.taking import take_shared, take_whole
from conveyor_operations.errors import OperationError, RejectedError
from conveyor_operations.pipelines.reference import PipelineRef


class Saved(NamedTuple):
    """A stored checkpoint, its name, and the seconds for which the pipeline was paused."""

    name: str
    checkpoint: AnyCheckpoint
    paused_s: float


class Saver:
    """Saves checkpoints of one pipeline to one target.

    Args:
        pipeline: The pipeline to save.
        target: A new file, a directory (existing, or with a trailing slash) or a bucket URL.
        say: Receives progress messages.
        every_s: The interval that is reported to the routers, or 0 for a single checkpoint.

    Attributes:
        is_incremental: Whether the target is a directory or bucket, which holds many checkpoints.
        reporter: Reports the outcome of each checkpoint to the routers.
    """

    def __init__(self, pipeline: PipelineRef, target: str, say: Say, every_s: float = 0.0) -> None:
        self.is_incremental = is_bucket(target) or target.endswith("/") or Path(target).is_dir()
        self._pipeline = pipeline
        self._path = Path(target).expanduser()
        self._say = say
        location = target if self.is_incremental else f"{self._path.parent}"
        self.reporter = Reporter(pipeline, location, say, every_s)

    async def save(self, client: RouterAdminClient, drain_timeout_s: float) -> Saved:
        """Take one checkpoint.

        Raises:
            OperationError: The checkpoint could not be taken or stored.
        """
        save = self._save_incremental if self.is_incremental else self._save_file
        with write_failures("checkpoint"):
            saved = await save(client, drain_timeout_s)
        for stage in saved.checkpoint.header.stages:
            if stage.own_tables:
                self._say(f"stage {stage.stage} also writes its own tables, which are not saved")
        return saved

    async def prune(self, client: RouterAdminClient, keep: int) -> None:
        """Delete all but the newest `keep` checkpoints. A storage failure is only reported."""
        try:
            with store_failures():
                await self.reporter.shelf(client).keep(keep)
        except (OSError, CheckpointError, OperationError) as error:
            self._say(f"older checkpoints were not deleted: {error}")

    async def _save_incremental(self, client: RouterAdminClient, drain_timeout_s: float) -> Saved:
        async with self.reporter.attempt(client):
            shelf, progress = self.reporter.shelf(client), Progress(self._say)
            found, taken = await take_shared(
                client, self._pipeline, shelf, drain_timeout_s, progress
            )
            self.reporter.stored(taken.paused_s)
        return Saved(found.name, found, taken.paused_s)

    async def _save_file(self, client: RouterAdminClient, drain_timeout_s: float) -> Saved:
        path = self._path
        if path.exists():
            raise RejectedError(f"{path} already exists", "choose another name")
        async with self.reporter.attempt(client):
            taken = await take_whole(
                client, self._pipeline, path, drain_timeout_s, Progress(self._say)
            )
            self.reporter.stored(taken.paused_s)
        return Saved(f"{path}", await asyncio.to_thread(Checkpoint, path), taken.paused_s)


@contextmanager
def write_failures(noun: str) -> Iterator[None]:
    """Report a local failure to write a checkpoint or savepoint as `RejectedError`."""
    try:
        yield
    except (OSError, CheckpointError) as error:
        raise RejectedError(f"no {noun} was written: {error}") from error
