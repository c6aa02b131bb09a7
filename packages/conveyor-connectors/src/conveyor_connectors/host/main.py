"""The `conveyor-connectors` command."""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
from pydantic import TypeAdapter, ValidationError

from conveyor_config.errors import ConfigError
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.host.policy_file import load_policy
from conveyor_connectors.host.server import HostSettings, offer_of, serving
from conveyor_connectors.host.sockets import PATH_BYTES_MAX, WORKER_SOCKETS, worker_socket
from conveyor_registry.model import is_name
from conveyor_registry.model.name_fields import Labels
from conveyor_sdk.log_lines import standard_error_handler
from conveyor_sdk.process.local_token import TokenError, local_token
from conveyor_sdk.process.stop_signals import stop_signals

_log = logging.getLogger("conveyor_connectors.host")


@click.command()
@click.version_option(package_name="conveyor-connectors")
@click.option(
    "--policy",
    required=True,
    type=click.Path(path_type=Path),
    help="The YAML file that lists the allowed connectors, paths and addresses.",
)
@click.option(
    "--sockets",
    required=True,
    envvar="CONVEYOR_DISCOVERY__SOCKETS",
    show_envvar=True,
    type=click.Path(path_type=Path),
    help="The directory that the sidecar scans for sockets.",
)
@click.option(
    "--state",
    required=True,
    envvar="CONVEYOR_STATE",
    show_envvar=True,
    metavar="PLACE",
    help="Where connectors keep their state: a directory or a PostgreSQL URL.",
)
@click.option(
    "--namespace",
    default="default",
    envvar="NAMESPACE",
    show_default=True,
    show_envvar=True,
    help="The namespace to serve, which must be that of the sidecar.",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="KEY=VALUE",
    help="A label for the `match.labels` of stages. May be repeated.",
)
def main(policy: Path, sockets: Path, state: str, namespace: str, labels: Sequence[str]) -> None:
    """Run the connector stages of one namespace, beside a sidecar."""
    if not is_name(namespace):
        raise click.BadParameter("use a-z, 0-9 and -", param_hint="--namespace")
    catalog = Catalog()
    try:
        settings = HostSettings(
            policy=load_policy(policy, {name for name, _ in catalog.names()}),
            namespace=namespace,
            labels=_labels(labels),
            token=local_token(os.environ),
            sockets=_socket_directory(sockets),
            state=_state(state),
        )
    except (ConfigError, TokenError) as error:
        raise click.ClickException(str(error)) from None
    logging.basicConfig(
        level=logging.INFO,
        format="%(asctime)s %(levelname)s %(name)s: %(message)s",
        handlers=[standard_error_handler()],
    )
    with _only_host(settings.sockets):
        asyncio.run(_run(settings, catalog))


async def _run(settings: HostSettings, catalog: Catalog) -> None:
    offer = offer_of(settings, catalog)
    for one in offer.types:
        if one.problem and one.name in settings.policy.connectors:
            _log.warning("%s", one.problem)
    names = ", ".join(sorted({one.name for one in offer.types if not one.problem}))
    with stop_signals(until_exit=True) as wish:

        async def serve() -> None:
            async with serving(settings, offer):
                where = settings.namespace, settings.sockets
                _log.info("serving namespace %s in %s, with the connectors %s", *where, names)
                await wish.asked.wait()

        served, insisted = asyncio.create_task(serve()), asyncio.create_task(wish.insisted.wait())
        await asyncio.wait([served, insisted], return_when=asyncio.FIRST_COMPLETED)
        if served.done():  # Otherwise `asyncio.run` cancels it, which kills the workers.
            served.result()


def _labels(given: Sequence[str]) -> dict[str, str]:
    if not all("=" in label for label in given):
        raise click.BadParameter("write a label as KEY=VALUE", param_hint="--label")
    try:
        return TypeAdapter(Labels).validate_python(dict(label.split("=", 1) for label in given))
    except ValidationError as error:
        raise click.BadParameter(error.errors()[0]["msg"], param_hint="--label") from None


def _socket_directory(given: Path) -> Path:
    excess = len(os.fsencode(worker_socket(given.absolute(), ""))) - PATH_BYTES_MAX
    if excess > 0:
        message = f"{given.absolute()} is {excess} bytes too long for a socket; use a shorter path"
        raise click.BadParameter(message, param_hint="--sockets")
    return _directory(given, "--sockets", 0o770)


def _state(given: str) -> str:
    scheme, is_url, _ = given.partition("://")
    if not is_url:
        return str(_directory(Path(given).expanduser(), "--state", 0o700))
    if scheme.lower() not in ("postgres", "postgresql"):
        message = "use a directory or postgresql://USER@HOST/DATABASE"
        raise click.BadParameter(message, param_hint="--state")
    return given


def _directory(given: Path, option: str, mode: int) -> Path:
    try:
        given.mkdir(mode, parents=True, exist_ok=True)
    except OSError as error:
        message = f"cannot create the directory {given}: {error.strerror}"
        raise click.BadParameter(message, param_hint=option) from None
    if not os.access(given, os.W_OK | os.X_OK):
        raise click.BadParameter(f"cannot write to the directory {given}", param_hint=option)
    return given.absolute()


@contextmanager
def _only_host(sockets: Path) -> Iterator[None]:
    """Lock the socket directory, and remove the sockets that a killed host left."""
    descriptor = os.open(sockets, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise click.ClickException(
                f"another connector host is using {sockets}; a sidecar has one host, so stop the "
                "other one or start another sidecar"
            ) from None
        for stale in sockets.glob(WORKER_SOCKETS):
            stale.unlink()
        yield
    finally:
        os.close(descriptor)
