"""``conveyor token``: who may join a secured cluster."""

import time

import click
from cryptography import x509

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_operations.identity import login
from conveyor_operations.overview.figures import age
from conveyor_raft.cli.lazy_group import examples


@click.group(
    epilog=examples(
        "conveyor token create --sidecar",
        "conveyor token list",
        "conveyor token delete c1cabe24267d",
    ),
)
def token() -> None:
    """Let routers, sidecars and people join a secured cluster."""


@token.command(
    epilog=examples(
        "conveyor token create --sidecar",
        "conveyor token create --sidecar --namespace shop --uses 20 --ttl 7d",
        "conveyor token create --router --uses 2",
        "conveyor token create --reader",
    ),
)
@click.option("--sidecar", "role", flag_value="sidecar", help="For sidecars (CONVEYOR_JOIN).")
@click.option("--router", "role", flag_value="router", help="For routers (--join).")
@click.option("--operator", "role", flag_value="operator", help="For people (conveyor login).")
@click.option("--reader", "role", flag_value="reader", help="For people who may only look.")
@click.option("--namespace", default="", help="Let them reach this namespace only.")
@click.option("--uses", type=click.IntRange(1, 1_000_000), default=1, show_default=True)
@click.option(
    "--ttl",
    type=DurationParam(),
    default="1h",
    show_default=True,
    help="How long the token is valid. What it gave somebody stays valid, and is renewed.",
)
@connected_command
def create(
    context: CommandContext, *, role: str | None, namespace: str, uses: int, ttl: float
) -> None:
    """Make a token, and print it. It is shown this once: the routers know only what checks it."""
    if role is None:
        raise click.UsageError("say for whom it is: --sidecar, --router, --operator or --reader")
    known = login()
    if known is None:
        raise CommandFailed(
            "you have no certificate, so nobody needs a token from you",
            ExitCode.REFUSED,
            "`conveyor login` gets one; a cluster on loopback, or with CONVEYOR_INSECURE, is open",
        )
    authorities = x509.load_pem_x509_certificates(known.credentials.newest().authorities_pem)
    domain = known.credentials.trust_domain
    try:
        made = JoinToken.create(authorities[0], domain, known.routers)
    except ValueError as error:
        raise CommandFailed(str(error), ExitCode.REFUSED) from error

    async def work(client: IdentityClient) -> tuple[str, ...]:
        return tuple(
            await client.create_token(made, role, namespace=namespace, uses=uses, lifetime_s=ttl)
        )

    made = made.at(context.run_with(IdentityClient, work) or known.routers)
    if context.output == "table":
        click.echo(str(made))
    else:
        data = {"kind": "JoinToken", "token": str(made), "id": made.token_id, "role": role}
        print_data({**data, "namespace": namespace, "uses": uses, "seconds": ttl}, context.output)


@token.command(name="list")
@connected_command
def list_tokens(context: CommandContext) -> None:
    """List the tokens that are valid."""
    tokens = context.run_with(IdentityClient, IdentityClient.tokens)
    if context.output != "table":
        rows = [
            {
                "id": one.token_id,
                "role": one.role,
                "namespace": one.namespace,
                "uses_left": one.uses_left,
                "expires": one.expires.ToJsonString(),
                "created_by": one.created_by,
            }
            for one in tokens
        ]
        print_data({"kind": "JoinTokens", "tokens": rows}, context.output)
        return
    columns = ("ID", "FOR", "NAMESPACE", "USES-LEFT", "EXPIRES-IN", "CREATED-BY")
    now_ms = time.time() * 1000
    print_lines(
        table(
            columns,
            [
                (
                    one.token_id,
                    one.role,
                    one.namespace or "any",
                    one.uses_left,
                    age((one.expires.ToMilliseconds() - now_ms) / 1000),
                    one.created_by,
                )
                for one in tokens
            ],
        )
    )


@token.command()
@click.argument("token_id", metavar="ID")
@connected_command
def delete(context: CommandContext, *, token_id: str) -> None:
    """Let nobody join with a token any more. Who has joined stays."""

    async def work(client: IdentityClient) -> bool:
        return await client.delete_token(token_id)

    if not context.run_with(IdentityClient, work):
        raise CommandFailed(
            f"there is no join token {token_id}", ExitCode.NOT_FOUND, "`conveyor token list`"
        )
    click.echo(f"token {token_id} is deleted")
