"""``conveyor revoke``: end somebody's access to a secured cluster."""

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor revoke sidecar pod-a --reason 'its disk was stolen'",
        "conveyor revoke operator ann",
        "conveyor revoke reader bob --namespace shop",
    ),
)
@click.argument("role", type=click.Choice(["sidecar", "operator", "reader", "router"]))
@click.argument("name")
@click.option("-n", "--namespace", help="Whose it is. [default: default for a sidecar, else any]")
@click.option("--reason", default="", help="For those who look at the log later.")
@connected_command
def revoke(
    context: CommandContext, *, role: str, name: str, namespace: str | None, reason: str
) -> None:
    """Shut somebody out of a secured cluster, at once.

    All certificates that he has are worth nothing from now on, and his calls end; sidecars hear of
    it with their next heartbeat. A sidecar is removed, and its work goes to others. After five
    minutes he may come back with a join token. Tokens that he has made stay valid, and are named.

    A router that is removed (`conveyor raft members --remove`) is shut out by that. Here it is for
    those that were lost with a majority; NAME is its number.
    """
    place = namespace if namespace is not None else "default" if role == "sidecar" else ""

    async def work(client: IdentityClient) -> list[str]:
        await client.revoke(role, name, namespace=place, reason=reason)
        who = str(Principal(Role(role), name, place))
        return [one.token_id for one in await client.tokens() if one.created_by == who]

    tokens = context.run_with(IdentityClient, work)
    click.echo(f"{role} {name} has no access any more")
    for token_id in tokens:
        click.echo(
            f"a join token that {name} has made is still valid, and lets in whoever has it;"
            f" `conveyor token delete {token_id}` ends it",
            err=True,
        )
