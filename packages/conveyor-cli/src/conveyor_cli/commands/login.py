"""`conveyor login` and `conveyor logout`: get and delete the user's certificate."""

import asyncio
import getpass
import re
import time
from pathlib import Path

import click

from conveyor_cli.errors import CommandFailed, ExitCode, failure_of
from conveyor_grpc.clients.identity import join_cluster
from conveyor_grpc.errors import ControlError, UnauthenticatedError
from conveyor_grpc.identity.authority import Authority, key_pem, new_key, request_for
from conveyor_grpc.identity.files import Cluster, IdentityFiles, write_whole
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire.identity_pb2 import JoinRequest
from conveyor_operations.identity import directory
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam

JOIN_TIMEOUT_S = 10.0
_LEFT_OUT = re.compile(r"[^A-Za-z0-9._-]+")


def _user() -> str:
    """Return the user name in a form valid for a certificate. Containers may have none."""
    try:
        name = getpass.getuser()
    except (KeyError, OSError):
        name = ""
    return _LEFT_OUT.sub("-", name).strip("-._")[:63] or "operator"


@click.command(
    epilog=examples(
        "conveyor login conveyor-join-1.conveyor.ApRG...@10.0.0.1:50051",
        "conveyor login --data-dir ./data       on a router's machine, for the first operator",
    ),
)
@click.argument("token", required=False)
@click.option(
    "--data-dir",
    type=PathParam(exists=True, file_okay=False),
    help="Use the keys in this router data directory instead of a token.",
)
@click.option("--name", help="Your name in the audit log. [default: your user name]")
def login(token: str | None, data_dir: Path | None, name: str | None) -> None:
    """Get a certificate for a secured cluster.

    Ask an operator for a token from `conveyor token create --operator`, or `--reader` for read-only
    access. Other commands renew the certificate automatically when you use them.
    """
    if (token is None) == (data_dir is None):
        raise click.UsageError("give a token, or the --data-dir of a router on this machine")
    place = directory()
    try:
        principal = (
            _by_data_dir(data_dir, name or _user(), place)
            if data_dir is not None
            else _by_token(JoinToken.parse(token or ""), name or _user(), place)
        )
    except UnauthenticatedError as error:
        raise CommandFailed(
            error.message,
            ExitCode.REFUSED,
            "ask an operator for a new token from `conveyor token create`",
        ) from error
    except ControlError as error:
        raise failure_of(error) from error
    except (OSError, ValueError) as error:
        raise CommandFailed(str(error), ExitCode.REFUSED) from error
    routers = ", ".join(Cluster.read(place).routers)
    click.echo(f"logged in as {principal} at {routers}")


@click.command(epilog=examples("conveyor logout"))
def logout() -> None:
    """Delete the certificate that `conveyor login` stored."""
    place = directory()
    found = [path for path in place.glob("*") if path.suffix in {".pem", ".json"}]
    for path in found:
        path.unlink()
    click.echo("you are logged out" if found else "you were not logged in")


def _by_data_dir(data_dir: Path, name: str, place: Path) -> Principal:
    """Issue a certificate with the authority of a router on this machine."""
    source = data_dir / "identity"
    files = IdentityFiles.within(source)
    assert files.authority_key is not None
    try:
        authorities = files.authorities.read_bytes()
        authority = Authority.load(authorities, files.authority_key.read_bytes())
        cluster = Cluster.read(source)
    except FileNotFoundError as error:
        raise ValueError(
            f"{data_dir} contains no certificate authority ({error.filename} is missing); a "
            "router that listens only on loopback needs no login"
        ) from error
    principal, key = Principal(Role.OPERATOR, name), new_key()
    certificate = authority.issue(principal, key.public_key(), cluster.trust_domain, time.time())
    _keep(place, key_pem(key), certificate, authorities, cluster)
    return principal


def _by_token(token: JoinToken, name: str, place: Path) -> Principal:
    """Request a certificate from the routers with a join token."""
    if not token.routers:
        raise ValueError("the token contains no router address; append @HOST:PORT to it")
    key = new_key()
    request = JoinRequest(request=request_for(key), name=name)
    answer = asyncio.run(join_cluster(token, request, timeout_s=JOIN_TIMEOUT_S))
    cluster = Cluster(token.trust_domain, tuple(answer.router_addresses) or token.routers)
    _keep(place, key_pem(key), answer.certificate, answer.authorities, cluster)
    from conveyor_grpc.identity.credentials import Credentials  # noqa: PLC0415

    return Credentials(IdentityFiles.within(place), cluster.trust_domain).principal


def _keep(
    place: Path, key: bytes, certificate: bytes, authorities: bytes, cluster: Cluster
) -> None:
    files = IdentityFiles.within(place)
    write_whole(files.key, key, private=True)
    write_whole(files.authorities, authorities)
    cluster.write(place)
    write_whole(files.certificate, certificate)
