"""Having a running pipeline go on as another version, with a savepoint of the moment between.

One apply ends the pause and brings the new version, when the savepoint is stored. So whoever is
killed before it leaves the old version, which goes on by itself, and after it the new one.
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
from conveyor_operations.checkpoints.pause import LOOK_AGAIN_S, PipelinePause
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.reports import Reporter
from conveyor_operations.checkpoints.shared import SharedCheckpoint
from conveyor_operations.checkpoints.taking import take_shared
from conveyor_operations.errors import (
    RejectedError,
    UnavailableError,
)
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.core.stage_databases import NOT_REACHED, name_of
from conveyor_registry.model import Pipeline
from conveyor_sdk.wire.info_pb2 import KIND_TRANSFORM, ServiceDescription

BEGIN_S = 5.0


class Switched(NamedTuple):
    """What is known of the old version."""

    savepoint: str
    """Its name."""
    before: admin_pb2.PipelineStatusResponse
    """How the pipeline was at it: at rest, so without instances."""
    was_pushed: bool
    """A source of it cannot be read again."""


def is_pushed(
    status: admin_pb2.PipelineStatusResponse, services: Sequence[ServiceDescription] = ()
) -> bool:
    """Whether a source cannot be read again; of a pipeline that rests only `services` tell it."""
    sources = [one for one in status.stages if one.kind == "Source"]
    names = {one.service_name for one in sources}
    return any(one.push and one.name in names for one in services) or any(
        one.instance.capabilities.push for stage in sources for one in stage.instances
    )


def way_back(savepoint: str) -> str:
    """Return the command that has a pipeline be as at a savepoint."""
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
    """Have a pipeline go on with another document; `allow_reset` is as for an apply.

    Raises:
        OperationError: The old version goes on.
        ControlError: So it does, unless the outcome is unknown.
    """
    place = PipelineRef(document.namespace, document.name)
    statuses = []

    async def go_on(savepoint: SharedCheckpoint, rest: PipelinePause) -> None:
        progress.say(f"the savepoint is stored; `{way_back(savepoint.name)}` goes back to it")
        statuses.append(rest.status)
        await rest.go_on_as(document.canonical(), allow_reset)

    running = await client.pipeline_status(place.name, namespace=place.namespace)
    _check_running(running)
    listed = [one.service for one in (await client.list("Service")).resources]
    services = [one.description for one in listed if one.namespace == place.namespace]
    check_databases(running, document, services)
    async with reporter.attempt(client):
        shelf = reporter.shelf(client)
        # The pipeline rests until the savepoint is stored, so most of that is there before.
        first, taken = await take_shared(client, place, shelf, drain_timeout_s, progress)
        reporter.stored(taken.rested_s)
    with store_failures():
        savepoint, _ = await take_shared(
            client, place, shelf, drain_timeout_s, progress, then=go_on
        )
    with contextlib.suppress(StoreError):
        await shelf.remove(first)
    return Switched(savepoint.name, statuses[0], is_pushed(running, services))


async def waits_for(client: RouterAdminClient, place: PipelineRef) -> str:
    """Return why a pipeline that was just resumed does not begin within `BEGIN_S`; else nothing."""
    end_s = time.monotonic() + BEGIN_S
    while True:
        summary = (await client.pipeline_status(place.name, namespace=place.namespace)).summary
        if summary.phase not in {"Stopped", "Pending", "Failed"} or summary.paused_for:
            return ""
        if time.monotonic() > end_s:
            return summary.reason or f"it is {summary.phase.lower()}"
        await asyncio.sleep(LOOK_AGAIN_S)


def _check_running(status: admin_pb2.PipelineStatusResponse) -> None:
    summary = status.summary
    if summary.phase != "Running" and not summary.paused_for:
        raise RejectedError(
            f"pipeline {status.pipeline} does not run: it is {summary.phase.lower()}",
            "`conveyor checkpoint trigger` saves it, and `conveyor apply` changes it",
        )


def check_databases(
    running: admin_pb2.PipelineStatusResponse,
    document: Pipeline,
    services: Sequence[ServiceDescription],
) -> None:
    """Refuse a version in which a transform would forget what it remembers, unless it says so.

    Args:
        running: The old version.
        document: The new one.
        services: Those of its namespace.

    Raises:
        OperationError: A stage gets a service with another database, or nobody knows which.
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
                f"transform {stage.service} is not there or has not reached its database, so nobody"
                f" knows whether it has {name}, with what stage {stage.id} remembers",
                "start it, then repeat the command",
            )
        raise RejectedError(
            f"stage {stage.id} would forget what it remembers: that is in the database {name}, and"
            f" transform {stage.service} has another one, or a copy",
            f"give it the same database; or `abandonDatabase: {name}` in the stage goes on without",
        )
