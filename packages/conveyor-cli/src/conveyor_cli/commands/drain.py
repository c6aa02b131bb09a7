"""`conveyor drain`: move all work off a sidecar before it shuts down."""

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

DRAIN_TIMEOUT_S = 40.0
"""The default timeout. It exceeds the 25 s that the routers give a source to drain."""
INTERVAL_S = 0.25


@click.command(
    epilog=examples(
        "conveyor drain pod-a",
        "conveyor drain pod-a --timeout 60 && kubectl delete pod pod-a",
        "conveyor drain pod-a --cancel",
    ),
)
@click.argument("sidecar", metavar="[NAMESPACE/]SIDECAR")
@click.option(
    "--cancel", is_flag=True, help="Cancel the drain, so that the sidecar accepts work again."
)
@click.option(
    "--wait/--no-wait",
    default=True,
    help=f"Wait up to --timeout for the drain to finish. [default: wait, {DRAIN_TIMEOUT_S:g} s]",
)
@connected_command
def drain(context: CommandContext, *, sidecar: str, cancel: bool, wait: bool) -> None:
    """Move a sidecar's work to other sidecars, and wait until it has none.

    Its sources stop, and other instances take over once the in-flight records are acknowledged.
    Work that no other sidecar can run stays where it is. A drained sidecar receives no new work
    until it restarts. A sidecar also drains automatically on SIGTERM. With WORKERS, all of the
    sidecar's processes are drained.
    """
    timeout_s = context.timeout_s if context.timeout_given else DRAIN_TIMEOUT_S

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
        return await _wait(client, {sidecar, *workers}, timeout_s) if wait and not cancel else []

    left = context.run(work)
    outcome = "works again" if cancel else "is draining" if left or not wait else "is drained"
    if context.output == "table":
        click.echo(f"sidecar {sidecar} {'accepts work again' if cancel else outcome}")
    else:
        data = {"kind": "DrainResult", "sidecar": sidecar, "outcome": outcome, "left": left}
        print_data(data, context.output)
    if left:
        raise CommandFailed(
            f"after {timeout_s:g} s the sidecar still runs {', '.join(left)}",
            ExitCode.UNKNOWN,
            "the drain continues; start another instance of any stage that only this sidecar can "
            f"run, or cancel with `conveyor drain {sidecar} --cancel`",
        )


async def _wait(client: RouterAdminClient, processes: set[str], timeout_s: float) -> list[str]:
    """Print the remaining assignments whenever they change; return those left at the end."""
    deadline = time.monotonic() + timeout_s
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
