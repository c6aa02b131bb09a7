"""Options that several commands share."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeVar

import click

from conveyor_raft.cli.command_failure import ExitCode
from conveyor_raft.cli.failures import failure_of
from conveyor_raft.config import TlsConfig, with_home
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.network import is_host_and_port

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

OutputFormat = Literal["table", "json"]
DEFAULT_ENDPOINT = "127.0.0.1:50052"
ENDPOINT_VARIABLE = "CONVEYOR_RAFT_ENDPOINT"


@dataclass(frozen=True, slots=True)
class Reach:
    """The connection settings for running nodes."""

    endpoints: tuple[str, ...]
    timeout: float
    tls: TlsConfig | None


def output_option(function: F) -> F:
    """Add --output."""
    return click.option(
        "-o",
        "--output",
        type=click.Choice(["table", "json"]),
        default="table",
        show_default=True,
        help="Output format.",
    )(function)


class PathParam(click.Path):
    """A path type that expands `~`, which shells leave alone after `--data-dir=`."""

    def __init__(self, **checks: bool) -> None:
        super().__init__(**checks, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Expand and validate the path."""
        try:
            value = with_home(Path(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return super().convert(value, param, ctx)


_FILE = PathParam(exists=True, dir_okay=False)
_REACH = (
    click.option(
        "-e",
        "--endpoint",
        "endpoints",
        envvar=ENDPOINT_VARIABLE,
        default=DEFAULT_ENDPOINT,
        show_default=True,
        metavar="HOST:PORT[,…]",
        help=f"Raft addresses of one or more nodes. [env {ENDPOINT_VARIABLE}]",
    ),
    click.option(
        "--timeout",
        type=click.FloatRange(0.1, 600),
        default=10.0,
        show_default=True,
        metavar="SECONDS",
        help="Timeout for each request.",
    ),
    click.option(
        "--identity",
        type=PathParam(exists=True, file_okay=False),
        help=(
            "Directory with a node's certificate.pem, key.pem and authorities.pem, as in a "
            "router's data directory. Replaces the three --tls file options."
        ),
    ),
    click.option("--tls-cert", type=_FILE, help="A node's certificate and its chain (PEM)."),
    click.option("--tls-key", type=_FILE, help="The certificate's private key (PEM)."),
    click.option("--tls-ca", type=_FILE, help="The CAs that issue the nodes' certificates (PEM)."),
    click.option(
        "--tls-domain",
        default="conveyor",
        show_default=True,
        help="The trust domain of the certificates.",
    ),
)


def reach_options(function: F) -> F:
    """Add --endpoint, --timeout and the TLS options, passed to the command as a `Reach`."""

    @functools.wraps(function)
    def wrapped(
        *,
        endpoints: str,
        timeout: float,
        identity: Path | None,
        tls_cert: Path | None,
        tls_key: Path | None,
        tls_ca: Path | None,
        tls_domain: str,
        **given: Any,
    ) -> Any:
        if identity is not None:
            tls_cert = tls_cert or identity / "certificate.pem"
            tls_key = tls_key or identity / "key.pem"
            tls_ca = tls_ca or identity / "authorities.pem"
        files = (tls_cert, tls_key, tls_ca)
        tls = None
        if any(files):
            if tls_cert is None or tls_key is None or tls_ca is None:
                raise click.UsageError(
                    "give --tls-cert, --tls-key and --tls-ca together, or --identity"
                )
            tls = TlsConfig(certificate=tls_cert, key=tls_key, ca=tls_ca, trust_domain=tls_domain)
        addresses = tuple(part.strip() for part in endpoints.split(",") if part.strip())
        for address in addresses:
            check_address(address, "--endpoint")
        return function(Reach(addresses, timeout, tls), **given)

    made: Any = wrapped
    for option in reversed(_REACH):
        made = option(made)
    return made  # type: ignore[no-any-return]


def check_address(address: str, hint: str) -> None:
    """Reject an address that is not HOST:PORT."""
    if not is_host_and_port(address) or address.endswith(":0"):
        raise click.BadParameter(f"{address!r} is not host:port", param_hint=hint)


def parsed_members(words: tuple[str, ...], hint: str) -> tuple[Member, ...]:
    """Parse members given as ID=HOST:PORT[/CLIENT]."""
    found: dict[int, Member] = {}
    for word in words:
        number, _, addresses = word.partition("=")
        raft, _, client = addresses.partition("/")
        if not raft or not number.isdigit() or not int(number) or int(number) in found:
            raise click.BadParameter(
                f"{word!r} is not ID=HOST:PORT[/CLIENT] with a unique positive ID", param_hint=hint
            )
        check_address(raft, hint)
        found[int(number)] = Member(NodeId(int(number)), raft, client)
    return tuple(found.values())


def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine and convert library exceptions to command failures."""
    try:
        return asyncio.run(work)
    except RaftError as error:
        raise failure_of(error) from error
    except KeyboardInterrupt:
        raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None
