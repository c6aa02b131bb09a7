"""Runs a `Schedule` for each pipeline that has `checkpoints`, and ends abandoned pauses."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
import tempfile
from functools import partial
from pathlib import Path
from typing import NamedTuple

from conveyor_config import RouterSettings, is_loopback
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import PipelineRecord
from conveyor_registry.core.matching import parsed_pipeline
from conveyor_registry.core.pipeline_steps import resume_command
from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_registry.model.policies import CheckpointPolicy
from conveyor_registry.model.short_pause import holder_of
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.checkpoints.locations import CheckpointLocations
from conveyor_router.duties.checkpoints.resources import Resources
from conveyor_router.duties.checkpoints.schedule import HOLDER, Schedule
from conveyor_router.duties.checkpoints.worker import run_in_child

POLL_S = 0.5

_log = logging.getLogger(__name__)


class _Active(NamedTuple):
    incarnation: int
    policy: CheckpointPolicy
    schedule: Schedule
    task: asyncio.Task[None]


class CheckpointScheduler:
    """The leader's duty to take checkpoints. Creating it sets the plane's allowed locations."""

    def __init__(self, plane: ControlPlane, settings: RouterSettings) -> None:
        self._plane = plane
        self._resources = Resources(settings.checkpoints.concurrency)
        self._active: dict[str, _Active] = {}
        plane.checkpoints.locations = CheckpointLocations(
            settings.checkpoints.locations,
            settings.checkpoints.base_dir,
            is_local=plane.options.credentials is None and is_loopback(settings.listen_addr),
        )

    async def run(self) -> None:
        """Follow the pipelines' manifests while this node is the leader."""
        await asyncio.to_thread(self._remove_scratch)
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    state = await self._plane.node.state()
                    scheduled = [
                        (record, pipeline)
                        for record in state.pipelines.values()
                        if (pipeline := _if_scheduled(record))
                    ]
                    for name in self._active.keys() - {one.id for _, one in scheduled}:
                        self._stop(name)
                    for record, pipeline in scheduled:
                        await self._follow(group, record, pipeline)
                    await asyncio.sleep(POLL_S)
        finally:
            for name in [*self._active]:
                self._stop(name)

    async def _follow(
        self, group: asyncio.TaskGroup, record: PipelineRecord, pipeline: Pipeline
    ) -> None:
        name, policy = record.pipeline_id, pipeline.spec.checkpoints
        assert policy is not None
        active = self._active.get(name)
        if active is None or (active.incarnation, active.policy) != (record.created_ms, policy):
            self._stop(name)
            run_job = partial(run_in_child, scratch_prefix=self._scratch_prefix)
            schedule = Schedule(self._plane, record, policy, self._resources, run_job)
            task = group.create_task(schedule.run())
            active = self._active[name] = _Active(record.created_ms, policy, schedule, task)
            self._plane.checkpoints.scheduled[name] = schedule.report
        holder = holder_of(pipeline.metadata.labels)
        if not record.enabled and holder.startswith(HOLDER) and holder != active.schedule.holder:
            with contextlib.suppress(CommandRejected):  # The pipeline has changed since.
                await self._plane.propose(resume_command(record))
                _log.info("resumed %s, which an interrupted checkpoint had paused", name)

    def _stop(self, name: str) -> None:
        if active := self._active.pop(name, None):
            active.task.cancel()
            del self._plane.checkpoints.scheduled[name]

    @property
    def _scratch_prefix(self) -> str:
        node = self._plane.node
        return f"conveyor-checkpoint-{node.cluster_id}-{node.node_id}-"

    def _remove_scratch(self) -> None:
        """Delete the files of workers that were killed together with this router."""
        with contextlib.suppress(OSError):
            for directory in Path(tempfile.gettempdir()).glob(f"{self._scratch_prefix}*"):
                shutil.rmtree(directory, ignore_errors=True)


def _if_scheduled(record: PipelineRecord) -> Pipeline | None:
    """Return a pipeline's document if it asks for checkpoints."""
    if record.deleting or b'"checkpoints"' not in record.manifest:
        return None
    try:
        pipeline = parsed_pipeline(record.manifest)
    except DocumentRefused:
        return None
    return pipeline if pipeline.spec.checkpoints else None
