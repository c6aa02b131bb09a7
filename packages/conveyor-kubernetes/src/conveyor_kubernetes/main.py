"""The `conveyor-kubernetes` command, which runs the controller for `Pipeline` objects."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections.abc import Sequence
from pathlib import Path

import click
from lightkube import AsyncClient
from lightkube.core.exceptions import ConfigError

from conveyor_grpc.channel import LeaderChannel, split_endpoints
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ListenError
from conveyor_grpc.event_loop import run_process
from conveyor_grpc.health_port import health_port
from conveyor_grpc.process import configure_logging, stop_signals
from conveyor_grpc.standard_error import take_standard_error
from conveyor_kubernetes.api_client import api_client
from conveyor_kubernetes.mirror import Mirror
from conveyor_kubernetes.pipeline_objects import ALL, PipelineObjects
from conveyor_kubernetes.pod_identity import PodIdentity
from conveyor_registry.model import split_endpoint

_HELP = """Run the Pipeline objects of a Kubernetes cluster on Conveyor's routers.

The controller applies each object like `conveyor apply`, and writes the pipeline's phase, version
and reason to the object's status. A deleted object remains until its pipeline has stopped.

In a pod it uses the pod's service account. Elsewhere it uses KUBECONFIG or ~/.kube/config:

\b
    conveyor-kubernetes --endpoint localhost:50051

The controller is stateless, and pipelines keep running while it is stopped. Run only one instance
at a time.

\b
Exit codes: 0 graceful shutdown, 2 invalid settings or no access to Kubernetes,
3 cannot listen on an address.
"""


@click.command(help=_HELP, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "-e",
    "--endpoint",
    envvar="CONVEYOR_ENDPOINT",
    show_envvar=True,
    default="conveyor-router:50051",
    show_default=True,
    metavar="HOST:PORT[,…]",
    help="Addresses of one or more routers.",
)
@click.option(
    "-n",
    "--namespace",
    "namespaces",
    multiple=True,
    envvar="CONVEYOR_NAMESPACES",
    show_envvar=True,
    help=(
        "Watch only this namespace. Repeat the option for several, or separate them with spaces "
        "in the variable. [default: all]"
    ),
)
@click.option(
    "--service-account-token",
    "token",
    type=click.Path(path_type=Path),
    envvar="CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN",
    show_envvar=True,
    help=(
        "File with the pod's service account token for the audience conveyor, used to "
        "authenticate to secured routers. The routers' security.kubernetes_operators must list "
        "the service account."
    ),
)
@click.option(
    "--ca",
    type=click.Path(path_type=Path),
    envvar="CONVEYOR_SECURITY__CA",
    show_envvar=True,
    help="PEM file with the routers' CA certificate. Required with --service-account-token.",
)
@click.option(
    "--health-addr",
    envvar="CONVEYOR_HEALTH__LISTEN_ADDR",
    show_envvar=True,
    metavar="HOST:PORT",
    help=(
        "Serve gRPC health probes on this address. The service `ready` reports SERVING while "
        "both Kubernetes and the routers respond."
    ),
)
@click.version_option(package_name="conveyor-kubernetes", prog_name="conveyor-kubernetes")
def main(
    endpoint: str,
    namespaces: Sequence[str],
    token: Path | None,
    ca: Path | None,
    health_addr: str | None,
) -> None:
    """Run the controller. See `_HELP`."""
    if (token is None) != (ca is None):
        raise click.UsageError("--service-account-token and --ca must be used together")
    take_standard_error()
    try:
        endpoints = tuple(split_endpoints(endpoint))
        probes_at = split_endpoint(health_addr) if health_addr else None
        client = api_client()
    except (ValueError, ConfigError) as error:
        click.echo(f"conveyor-kubernetes: {error}", err=True)
        sys.exit(2)
    configure_logging(fields={"service": "conveyor-kubernetes"})
    logging.getLogger("httpx2").setLevel(logging.WARNING)  # It logs every request.
    identity = PodIdentity(endpoints, token, ca) if token and ca else None
    controller = _Controller(client, endpoints, namespaces or (ALL,), identity)
    try:
        run_process(_run(client, controller, probes_at))
    except ListenError as error:
        click.echo(f"conveyor-kubernetes: {error}", err=True)
        sys.exit(3)


async def _run(
    client: AsyncClient, controller: _Controller, probes_at: tuple[str, int] | None
) -> None:
    async with contextlib.AsyncExitStack() as stack:
        stopping = await stack.enter_async_context(stop_signals(until_exit=True))
        await stack.enter_async_context(client)
        if probes_at is not None:
            host, port = probes_at
            probes = health_port([host], port, controller.is_ready, setting="--health-addr")
            await stack.enter_async_context(probes)
        async with asyncio.TaskGroup() as group:
            work = group.create_task(controller.run())
            await stopping.wait()
            work.cancel()


class _Controller:
    """Connects to Kubernetes and the routers, and runs the mirror between them."""

    def __init__(
        self,
        client: AsyncClient,
        endpoints: Sequence[str],
        namespaces: Sequence[str],
        identity: PodIdentity | None,
    ) -> None:
        self._objects = PipelineObjects(client)
        self._endpoints = endpoints
        self._namespaces = set(namespaces)
        self._identity = identity
        self._mirror: Mirror | None = None

    def is_ready(self) -> bool:
        """Return whether both Kubernetes and the routers respond."""
        reached = self._mirror is not None and self._mirror.reaches_routers
        return reached and self._objects.readable == self._namespaces

    async def run(self) -> None:
        """Run until cancelled."""
        security = None if self._identity is None else await self._identity.security()
        async with (
            LeaderChannel(self._endpoints, security=security) as channel,
            asyncio.TaskGroup() as group,
        ):
            for namespace in self._namespaces:
                group.create_task(self._objects.follow(namespace), name=namespace)
            self._mirror = Mirror(self._objects, RouterAdminClient(channel))
            group.create_task(self._mirror.run(), name="mirror")
            if self._identity is not None:
                group.create_task(self._identity.keep_new(), name="certificate")
