"""Having a running pipeline go on as another version, with a savepoint of the moment between.

One apply ends the pause and brings the new version, when the savepoint is stored. So whoever is
killed before it leaves the old version, which goes on by itself, and after it the new one.
"""

from __future__ import annotations

import contextlib
import shlex

from conveyor_cli.checkpoints.places import store_failures
from conveyor_cli.checkpoints.progress import Progress
from conveyor_cli.checkpoints.reports import Reporter
from conveyor_cli.checkpoints.rest import Place, Rest
from conveyor_cli.checkpoints.shared import SharedCheckpoint
from conveyor_cli.checkpoints.taking import take_shared
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_control.errors import StoreError
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2
from conveyor_registry.model import Pipeline


def way_back(savepoint: str) -> str:
    """Return the command that has a pipeline be as at a savepoint."""
    return f"conveyor checkpoint restore {shlex.quote(savepoint)} --document"


async def switch(
    client: RouterAdminClient,
    document: Pipeline,
    reporter: Reporter,
    patience_s: float,
    progress: Progress,
) -> tuple[str, admin_pb2.PipelineStatusResponse]:
    """Return the name of the savepoint, and how the pipeline was at it.

    Raises:
        CommandFailed: The old version goes on.
        ControlError: So it does, unless the outcome is unknown.
    """
    place = Place(document.namespace, document.name)
    statuses = []

    async def go_on(savepoint: SharedCheckpoint, rest: Rest) -> None:
        progress.say(f"the savepoint is stored; `{way_back(savepoint.name)}` goes back to it")
        statuses.append(rest.status)
        await rest.go_on_as(document.canonical())

    _check_running(await client.pipeline_status(place.name, namespace=place.namespace))
    async with reporter.attempt(client):
        shelf = reporter.shelf(client)
        # The pipeline rests until the savepoint is stored, so most of that is there before.
        first, taken = await take_shared(client, place, shelf, patience_s, progress)
        reporter.stored(taken.rested_s)
    with store_failures():
        savepoint, _ = await take_shared(client, place, shelf, patience_s, progress, then=go_on)
    with contextlib.suppress(StoreError):
        await shelf.remove(first)
    return savepoint.name, statuses[0]


def _check_running(status: admin_pb2.PipelineStatusResponse) -> None:
    summary = status.summary
    if summary.phase != "Running" and not summary.paused_for:
        raise CommandFailed(
            f"pipeline {status.pipeline} does not run: it is {summary.phase.lower()}",
            ExitCode.REFUSED,
            "`conveyor checkpoint trigger` saves it, and `conveyor apply` changes it",
        )
