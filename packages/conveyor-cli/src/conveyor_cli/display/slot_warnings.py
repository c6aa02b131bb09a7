"""Warns that a pipeline which stops leaves its PostgreSQL replication slots behind."""

import re

import click

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError, NotFoundError

_SLOT = re.compile(r"postgres-cdc \(replication slot ([a-z0-9_]+)\)")


async def warn_about_slots(client: RouterAdminClient, namespace: str, pipeline: str) -> None:
    """Print a warning for each slot to standard error."""
    try:
        status = await client.pipeline_status(pipeline, namespace=namespace)
    except NotFoundError:
        return
    except ControlError as error:  # The warning is optional, so the command continues.
        click.secho(
            f"warning: cannot check whether {pipeline} leaves a replication slot behind: {error}",
            fg="yellow",
            err=True,
        )
        return
    for stage in status.stages:
        if found := _SLOT.fullmatch(stage.origin):
            click.secho(
                f"warning: stage {stage.stage} of {pipeline} leaves a replication slot behind,"
                " which retains WAL and can fill the database's disk. Unless you will resume the"
                " pipeline, run this in the source database once it has stopped:\n"
                f"  SELECT pg_drop_replication_slot('{found[1]}');",
                fg="yellow",
                err=True,
            )
