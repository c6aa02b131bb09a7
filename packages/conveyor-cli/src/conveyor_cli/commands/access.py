"""``conveyor access``: who has access to a secured cluster, and who is revoked."""

import time
from collections.abc import Sequence
from typing import Any

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.identity.principals import Principal
from conveyor_grpc.wire.identity_pb2 import Access
from conveyor_operations.identity import login
from conveyor_operations.overview.figures import age
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor access",
        "conveyor access --namespace shop",
        "conveyor access --revoked -o json",
    ),
)
@click.option("-n", "--namespace", default="", help="List only the identities of this namespace.")
@click.option("--revoked", is_flag=True, help="List only revoked identities.")
@connected_command
def access(context: CommandContext, *, namespace: str, revoked: bool) -> None:
    """List who has access to a secured cluster, and who is revoked.

    An identity is listed from when a router issues its certificate or first sees it, until that
    certificate expires. A certificate from `conveyor login --data-dir` or from an external
    authority is therefore listed only after its first use. `conveyor token list` shows the tokens
    with which more identities can join.
    """
    logged_in_as()

    async def work(client: IdentityClient) -> Sequence[Access]:
        return await client.access(namespace=namespace)

    found = [
        one
        for one in context.run_with(IdentityClient, work)
        if one.HasField("revoked") or not revoked
    ]
    if context.output != "table":
        print_data({"kind": "AccessList", "items": [*map(access_data, found)]}, context.output)
    elif found:
        columns = ("ROLE", "NAME", "NAMESPACE", "STATUS", "EXPIRES-IN", "REASON")
        print_lines(table(columns, map(_row, found)))
    else:
        click.echo("no revoked identities" if revoked else "no identities", err=True)


def logged_in_as() -> Principal:
    """Return the user's identity.

    Raises:
        CommandFailed: The user is not logged in.
    """
    known = login()
    if known is None:
        raise CommandFailed(
            "you are not logged in to a secured cluster",
            ExitCode.REFUSED,
            "run `conveyor login`; a cluster on loopback or with CONVEYOR_INSECURE has no access"
            " control",
        )
    return known.credentials.principal


def access_data(one: Access) -> dict[str, Any]:
    """Return an identity in the form used for JSON output."""
    revoked = one.HasField("revoked")
    return {
        "role": one.role,
        "name": one.name,
        "namespace": one.namespace,
        "status": "revoked" if revoked else "active",
        "expires": one.expires.ToJsonString() if one.HasField("expires") else None,
        "revoked": one.revoked.ToJsonString() if revoked else None,
        "reason": one.reason,
    }


def _row(one: Access) -> tuple[str, ...]:
    now, status, expires = time.time(), "active", "-"
    if one.HasField("revoked"):
        status = f"revoked {age(max(0.0, now - one.revoked.seconds))} ago"
    elif one.HasField("expires"):
        expires = age(max(0.0, one.expires.seconds - now))
    return one.role, one.name, one.namespace or "all", status, expires, one.reason
