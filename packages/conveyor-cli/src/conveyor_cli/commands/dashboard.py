"""``conveyor dashboard``: where the cluster can be seen in a browser."""

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_config import is_loopback
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.identity import login
from conveyor_operations.overview.cluster import Member, ask_all, dashboard_url
from conveyor_raft.cli.lazy_group import examples


@click.command(epilog=examples("conveyor dashboard", "conveyor dashboard --open"))
@click.option("--open", "opening", is_flag=True, help="Open it in your browser.")
@connected_command
def dashboard(context: CommandContext, *, opening: bool) -> None:
    """Print the address at which a browser shows the cluster.

    In a secured cluster a pass stands behind it: for twelve hours whoever has the address can see
    and do what you may. Keep it to yourself.
    """

    async def ask(client: RouterAdminClient) -> list[Member]:
        return await ask_all(client, context.endpoints)

    serving = [one for one in context.run(ask) if one.answer and one.answer.dashboard_address]
    if not serving:
        raise CommandFailed(
            "no router that answers has a dashboard",
            ExitCode.NOT_FOUND,
            "start routers with CONVEYOR_DASHBOARD__LISTEN_ADDR=127.0.0.1:8080",
        )
    serving.sort(key=lambda one: not (one.answer and one.answer.dashboard_url))  # public ones first
    addresses = {one.name: _address(one) for one in serving}
    first, address = serving[0], addresses[serving[0].name]
    if context.output == "table":
        click.echo(address)
    else:
        print_data({"kind": "Dashboards", "addresses": addresses}, context.output)
    assert first.answer is not None
    shown_at = first.answer.dashboard_address
    if not first.answer.dashboard_url and is_loopback(shown_at) and not is_loopback(first.address):
        host, port = first.address.rpartition(":")[0], shown_at.rpartition(":")[2]
        click.echo(
            f"{first.name} shows it on its own machine only; `ssh -L {port}:{shown_at} {host}`, or"
            " `kubectl port-forward`, brings it here",
            err=True,
        )
    if opening:
        click.launch(address)


def _address(router: Member) -> str:
    """Return the address of a router's dashboard, with a pass where one is asked for."""
    assert router.answer is not None
    address = dashboard_url(router.answer)
    known = login() if router.answer.HasField("certificate_expires") else None
    if known is None:
        return address
    from conveyor_grpc.identity.passes import make_pass  # noqa: PLC0415 - of secured clusters

    return f"{address}#pass={make_pass(known.credentials)}"
