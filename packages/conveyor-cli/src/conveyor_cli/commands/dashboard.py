"""`conveyor dashboard`: print the dashboard's URL."""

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
@click.option("--open", "opening", is_flag=True, help="Open the URL in your browser.")
@click.option("--token", is_flag=True, help="Print only the access token, for Prometheus or curl.")
@connected_command
def dashboard(context: CommandContext, *, opening: bool, token: bool) -> None:
    """Print the URL of the cluster's dashboard.

    In a secured cluster, the URL contains an access token that grants your permissions for twelve
    hours. Do not share it.
    """

    async def ask(client: RouterAdminClient) -> list[Member]:
        return await ask_all(client, context.endpoints)

    serving = [one for one in context.run(ask) if one.answer and one.answer.dashboard_address]
    if not serving:
        raise CommandFailed(
            "none of the responding routers serves a dashboard",
            ExitCode.NOT_FOUND,
            "start routers with CONVEYOR_DASHBOARD__LISTEN_ADDR=127.0.0.1:8080",
        )
    # Prefer public URLs.
    serving.sort(key=lambda one: not (one.answer and one.answer.dashboard_url))
    addresses = {one.name: _address(one) for one in serving}
    first, address = serving[0], addresses[serving[0].name]
    if token:
        if "#pass=" not in address:
            raise CommandFailed(
                "this cluster is not secured and has no access tokens",
                ExitCode.NOT_FOUND,
                "send requests without a token",
            )
        click.echo(address.partition("#pass=")[2])
        return
    if context.output == "table":
        click.echo(address)
    else:
        print_data({"kind": "Dashboards", "addresses": addresses}, context.output)
    assert first.answer is not None
    shown_at = first.answer.dashboard_address
    if not first.answer.dashboard_url and is_loopback(shown_at) and not is_loopback(first.address):
        host, port = first.address.rpartition(":")[0], shown_at.rpartition(":")[2]
        click.echo(
            f"{first.name} serves the dashboard on loopback only; forward the port with `ssh -L "
            f"{port}:{shown_at} {host}` or `kubectl port-forward`",
            err=True,
        )
    if opening:
        click.launch(address)


def _address(router: Member) -> str:
    """Return the URL of a router's dashboard, with an access token if it needs one."""
    assert router.answer is not None
    address = dashboard_url(router.answer)
    known = login() if router.answer.HasField("certificate_expires") else None
    if known is None:
        return address
    from conveyor_grpc.identity.passes import make_pass  # noqa: PLC0415 - slow import

    return f"{address}#pass={make_pass(known.credentials)}"
