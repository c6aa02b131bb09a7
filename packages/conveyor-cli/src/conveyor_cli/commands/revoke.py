"""`conveyor revoke`: revoke the access of a person, a sidecar or a router."""

import click

from conveyor_cli.commands.access import access_data, logged_in_as
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import Access, RevokeResponse
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor revoke sidecar pod-a --reason 'its disk was stolen'",
        "conveyor revoke sidecar shop/etl",
        "conveyor revoke operator ann",
        "conveyor revoke reader bob --namespace shop",
    ),
)
@click.argument("role", type=click.Choice(["sidecar", "operator", "reader", "router"]))
@click.argument("name")
@click.option(
    "-n",
    "--namespace",
    help="The identity's namespace. [default: that of your login; otherwise `default` for a"
    " sidecar, and none for a person]",
)
@click.option("--reason", default="", help="A reason, which `conveyor access` shows.")
@click.option(
    "--force", is_flag=True, help="Revoke the identity even if the routers have never seen it."
)
@connected_command
def revoke(
    context: CommandContext,
    *,
    role: str,
    name: str,
    namespace: str | None,
    reason: str,
    force: bool,
) -> None:
    """Revoke the access of a person, a sidecar or a router immediately.

    Routers reject all of the identity's certificates and end its calls; sidecars do so after their
    next heartbeat. A revoked sidecar is removed and its work is reassigned. After five minutes the
    identity can join again with a token; a sidecar needs one created after the revocation. Tokens
    that the identity created stay valid, and the command lists them.

    NAME, or NAMESPACE/NAME, must be an identity that `conveyor access` lists; otherwise nothing is
    revoked and the exit code is 3. Use --force for a certificate that no router has seen yet.

    Removing a router (`conveyor raft members --remove`) revokes it. For a router that was lost with
    a majority and never removed, give its node ID as NAME.
    """
    target = _target(Role(role), name, namespace)

    async def work(client: IdentityClient) -> tuple[RevokeResponse, list[str]]:
        # List the tokens first, because callers can revoke their own identity.
        tokens = [one.token_id for one in await client.tokens() if one.created_by == str(target)]
        try:
            response = await client.revoke(
                role, target.name, namespace=target.namespace, reason=reason, force=force
            )
        except NotFoundError as error:
            move = (
                "take the role, name and --namespace from `conveyor access`; --force revokes an"
                " identity that is not listed"
            )
            raise CommandFailed(error.message, ExitCode.NOT_FOUND, move) from error
        return response, tokens

    response, tokens = context.run_with(IdentityClient, work)
    if context.output == "table":
        click.echo(_summary(target, response))
    else:
        data = {
            "kind": "Revocation",
            "revoked": [*map(access_data, response.revoked)],
            "already_revoked": response.already_revoked,
            "namesakes": [*map(access_data, response.namesakes)],
            "valid_tokens": tokens,
        }
        print_data(data, context.output)
    for other in response.namesakes:
        click.echo(f"warning: {_principal(other)} is another identity, and keeps access", err=True)
    for token_id in tokens:
        click.echo(
            f"warning: a join token that {target.name} created is still valid; delete it with "
            f"`conveyor token delete {token_id}`",
            err=True,
        )
    if not (response.checked or force):
        raise CommandFailed(
            f"the leader runs an earlier release, which does not check that {target} exists",
            ExitCode.UNKNOWN,
            "check the role, name and namespace yourself; --force accepts this",
        )


def _target(role: Role, name: str, namespace: str | None) -> Principal:
    """Return the identity that the arguments name."""
    prefix, slash, name = name.rpartition("/")
    if slash and namespace not in {None, prefix}:
        raise click.UsageError(f"{prefix}/{name} and --namespace {namespace} contradict each other")
    namespace = prefix if slash else namespace
    own = logged_in_as().namespace
    if role is Role.ROUTER and namespace:
        raise click.UsageError("a router has no namespace")
    if role is not Role.ROUTER:
        namespace = namespace or own or ("default" if role is Role.SIDECAR else "")
    try:
        return Principal(role, name, namespace or "")
    except ValueError as error:
        raise CommandFailed(str(error), ExitCode.REFUSED) from error


def _summary(target: Principal, response: RevokeResponse) -> str:
    revoked = [*map(_principal, response.revoked)]
    lines = [f"{one} no longer has access" for one in revoked]
    if response.already_revoked:
        lines.insert(0, f"{target} was already revoked")
    elif target not in revoked:
        lines.insert(0, f"recorded a revocation of {target}; no certificate of it is known")
    return "\n".join(lines)


def _principal(one: Access) -> Principal:
    return Principal(Role(one.role), one.name, one.namespace)
