"""``conveyor drain``: empty a sidecar before its pod goes away."""

import asyncio
import time
from typing import Any

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.assignment_views import assignments
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.clients import RouterAdminClient
from conveyor_raft.cli.lazy_group import examples

PATIENCE_S = 40.0
"""The routers give a source 25 s to end what it has read."""
INTERVAL_S = 0.25


@click.command(
    epilog=examples(
        "conveyor drain pod-a",
        "conveyor drain pod-a --timeout 60 && kubectl delete pod pod-a",
        "conveyor drain pod-a --cancel",
    ),
)
@click.argument("sidecar", metavar="[NAMESPACE/]SIDECAR")
@click.option("--cancel", is_flag=True, help="Let it have work again.")
@click.option(
    "--wait/--no-wait",
    default=True,
    help=f"Wait until it has no work, at most --timeout. [default wait, {PATIENCE_S:g} s]",
)
@connected_command
def drain(context: CommandContext, *, sidecar: str, cancel: bool, wait: bool) -> None:
    """Give the work of a sidecar to others, and wait until it has none.

    Its sources stop, and others read on when all that they had read has ended. What nobody else can
    do stays with it. A drained sidecar gets nothing more until its process starts again; one that
    gets SIGTERM drains by itself. A sidecar of several processes (WORKERS) is drained as a whole.
    """
    patience_s = context.timeout_s if context.timeout_given else PATIENCE_S

    async def work(client: RouterAdminClient) -> list[str]:
        nonlocal sidecar
        known = (await client.list("Sidecar")).resources
        if all(one.name != sidecar for one in known):
            sidecar = {f"{one.namespace}/{one.name}": one.name for one in known}.get(
                sidecar, sidecar
            )
        workers = {one.name for one in known if one.sidecar.worker_of == sidecar}
        for name in (sidecar, *sorted(workers)):
            await client.drain_sidecar(name, cancel=cancel)
        return await _wait(client, {sidecar, *workers}, patience_s) if wait and not cancel else []

    left = context.run(work)
    outcome = "works again" if cancel else "is draining" if left or not wait else "is drained"
    if context.output == "table":
        click.echo(f"sidecar {sidecar} {outcome}")
    else:
        data = {"kind": "DrainResult", "sidecar": sidecar, "outcome": outcome, "left": left}
        print_data(data, context.output)
    if left:
        raise CommandFailed(
            f"after {patience_s:g} s it still has {', '.join(left)}",
            ExitCode.UNKNOWN,
            "the drain goes on; a stage that nobody else can run needs another instance first; "
            f"`conveyor drain {sidecar} --cancel` takes it back",
        )


async def _wait(client: RouterAdminClient, processes: set[str], patience_s: float) -> list[str]:
    """Tell what the sidecar still has, whenever that changes; return what it has at the end."""
    deadline = time.monotonic() + patience_s
    told: list[str] = []
    while True:
        left = [_name(one) for one in await assignments(client, "", "") if _runs(one, processes)]
        if not left or time.monotonic() >= deadline:
            return left
        if left != told:
            click.echo(f"waiting for {', '.join(left)}", err=True)
            told = left
        await asyncio.sleep(INTERVAL_S)


def _runs(assignment: Any, processes: set[str]) -> bool:
    return assignment.instance.sidecar_id in processes


def _name(assignment: Any) -> str:
    return f"{assignment.pipeline}/{assignment.stage}[{assignment.instance.index}]"
