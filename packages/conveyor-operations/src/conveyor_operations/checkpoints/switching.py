"""Move a running pipeline to a new version, with a savepoint in between.

Once the savepoint is stored, a single apply both ends the pause and installs the new version. If
this process is killed before that apply, the old version resumes automatically. If it is killed
afterwards, the new version runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import time
from collections.abc import Sequence
from typing import NamedTuple

from conveyor_control.errors import StoreError
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2
from conveyor_operations.checkpoints.locations import store_failures
from conveyor_operations.checkpoints.pause import POLL_S, PipelinePause
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.reports import Reporter
from conveyor_operations.checkpoints.shared import SharedCheckpoint
from conveyor_operations.checkpoints.taking import take_shared
from conveyor_operations.errors import (
    RejectedError,
    UnavailableError,
)
from conveyor_operations.pipelines.queries import incompatible_state
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.core.stage_databases import NOT_REACHED, name_of
from conveyor_registry.model import Pipeline
from conveyor_sdk.wire.info_pb2 import KIND_TRANSFORM, ServiceDescription

BEGIN_S = 5.0


class Switched(NamedTuple):
    """The facts about the old version that a rollback needs."""

    savepoint: str
    """The savepoint's name."""
    before: admin_pb2.PipelineStatusResponse
    """The pipeline's status at the savepoint. It was paused, so it lists no instances."""
    was_pushed: bool
    """Whether it has a push source, whose records cannot be read again."""


def is_pushed(
    status: admin_pb2.PipelineStatusResponse, services: Sequence[ServiceDescription] = ()
) -> bool:
    """Return whether a pipeline has a push source. For a paused pipeline, pass `services`."""
    sources = [one for one in status.stages if one.kind == "Source"]
    names = {one.connector_service or one.service_name for one in sources}
    return any(one.push and one.name in names for one in services) or any(
        one.instance.capabilities.push for stage in sources for one in stage.instances
    )


def rollback_command(savepoint: str) -> str:
    """Return the command that rolls a pipeline back to a savepoint."""
    return f"conveyor checkpoint restore {shlex.quote(savepoint)} --document"


async def switch(
    client: RouterAdminClient,
    document: Pipeline,
    reporter: Reporter,
    drain_timeout_s: float,
    progress: Progress,
    *,
    allow_reset: Sequence[str] = (),
) -> Switched:
    """Take a savepoint, and resume the pipeline with a new document.

    Raises:
        OperationError: The switch failed, and the old version keeps running.
        ControlError: Likewise, unless the error says that the outcome is unknown.
    """
    ref = PipelineRef(document.namespace, document.name)
    statuses = []
    incompatible = await incompatible_state(client, [document])

    async def go_on(savepoint: SharedCheckpoint, pause: PipelinePause) -> None:
        progress.say(f"savepoint stored; to roll back, run `{rollback_command(savepoint.name)}`")
        statuses.append(pause.status)
        await pause.resume_with(document.canonical(), allow_reset, incompatible)

    running = await client.pipeline_status(ref.name, namespace=ref.namespace)
    _check_running(running)
    listed = [one.service for one in (await client.list("Service")).resources]
    services = [one.description for one in listed if one.namespace == ref.namespace]
    check_databases(running, document, services)
    async with reporter.attempt(client):
        shelf = reporter.shelf(client)
        # The pipeline stays paused until the savepoint is stored, so upload most of the data first.
        first, taken = await take_shared(client, ref, shelf, drain_timeout_s, progress)
        reporter.stored(taken.paused_s)
    with store_failures():
        savepoint, _ = await take_shared(client, ref, shelf, drain_timeout_s, progress, then=go_on)
    with contextlib.suppress(StoreError):
        await shelf.remove(first)
    return Switched(savepoint.name, statuses[0], is_pushed(running, services))


async def waits_for(client: RouterAdminClient, ref: PipelineRef) -> str:
    """Return why a resumed pipeline has not started within `BEGIN_S`, or an empty string."""
    end_s = time.monotonic() + BEGIN_S
    while True:
        summary = (await client.pipeline_status(ref.name, namespace=ref.namespace)).summary
        if summary.phase not in {"Stopped", "Pending", "Failed"} or summary.paused_for:
            return ""
        if time.monotonic() > end_s:
            return summary.reason or f"it is {summary.phase.lower()}"
        await asyncio.sleep(POLL_S)


def _check_running(status: admin_pb2.PipelineStatusResponse) -> None:
    summary = status.summary
    if summary.phase != "Running" and not summary.paused_for:
        raise RejectedError(
            f"pipeline {status.pipeline} is not running: it is {summary.phase.lower()}",
            "save it with `conveyor checkpoint trigger`, and change it with `conveyor apply`",
        )


def check_databases(
    running: admin_pb2.PipelineStatusResponse,
    document: Pipeline,
    services: Sequence[ServiceDescription],
) -> None:
    """Reject a version in which a transform would lose its state without `abandonDatabase`.

    Args:
        running: The status of the old version.
        document: The new version.
        services: The services in the pipeline's namespace.

    Raises:
        OperationError: A stage's new service uses a different or unknown database.
    """

    def databases(service: str) -> set[str]:
        return {
            one.database for one in services if (one.kind, one.name) == (KIND_TRANSFORM, service)
        }

    before = {one.stage: one for one in running.stages if one.kind == "Transform"}
    for stage in document.stages:
        old = before.get(stage.id)
        if old is None or stage.transform in {None, old.service_name}:
            continue
        had = {
            one
            for one in databases(old.service_name)
            if name_of(one) not in {"", stage.abandon_database}
            and old.database in {"", name_of(one)}
        }
        has = databases(stage.service)
        if not had or (has and has <= {"", *had}):
            continue
        name = name_of(min(had))
        if not has or NOT_REACHED in has:
            raise UnavailableError(
                f"transform {stage.service} is not running or has not reached its database, so it "
                f"is unknown whether it uses {name}, which holds the state of stage {stage.id}",
                "start it, then retry",
            )
        raise RejectedError(
            f"stage {stage.id} would lose its state: that is in the database {name}, and "
            f"transform {stage.service} uses a different database or a copy",
            f"give it the same database, or set `abandonDatabase: {name}` on the stage to discard "
            "the state",
        )
