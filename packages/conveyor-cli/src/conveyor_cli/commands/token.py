"""`conveyor token`: manage the join tokens of a secured cluster."""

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
    """Manage the tokens with which routers, sidecars and people join a secured cluster."""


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
@click.option(
    "--operator",
    "role",
    flag_value="operator",
    help="For people with full access (conveyor login).",
)
@click.option("--reader", "role", flag_value="reader", help="For people with read-only access.")
@click.option("--namespace", default="", help="Restrict access to this namespace.")
@click.option(
    "--uses",
    help="How often the token can be used.",
    type=click.IntRange(1, 1_000_000),
    default=1,
    show_default=True,
)
@click.option(
    "--ttl",
    type=DurationParam(),
    default="1h",
    show_default=True,
    help="How long the token is valid. Certificates issued with it stay valid and are renewed.",
)
@connected_command
def create(
    context: CommandContext, *, role: str | None, namespace: str, uses: int, ttl: float
) -> None:
    """Create a join token and print it.

    The token is shown only once, because the routers store only what they need to verify it.
    """
    if role is None:
        raise click.UsageError("choose a role: --sidecar, --router, --operator or --reader")
    known = login()
    if known is None:
        raise CommandFailed(
            "you are not logged in to a secured cluster",
            ExitCode.REFUSED,
            "run `conveyor login`; a cluster on loopback or with CONVEYOR_INSECURE needs no tokens",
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
    """List the valid join tokens."""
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
    """Delete a join token. Identities that have already joined keep their access."""

    async def work(client: IdentityClient) -> bool:
        return await client.delete_token(token_id)

    if not context.run_with(IdentityClient, work):
        raise CommandFailed(
            f"join token {token_id} does not exist",
            ExitCode.NOT_FOUND,
            "run `conveyor token list` to see the valid tokens",
        )
    click.echo(f"deleted token {token_id}")
