"""The host's gRPC server, which describes the offer and serves `ConnectorHost`."""

from __future__ import annotations

import asyncio
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from importlib.metadata import version
from itertools import islice
from pathlib import Path
from typing import Any

import grpc
from grpc_reflection.v1alpha import reflection

from conveyor_connectors.catalog import Catalog, ConnectorUnavailableError
from conveyor_connectors.host.checks import run_check
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.sockets import HOST_SOCKET, announce, worker_socket
from conveyor_connectors.host.stages import KINDS, not_allowed
from conveyor_connectors.host.supervisor import Supervisor
from conveyor_connectors.policy import Policy
from conveyor_sdk.process.channels import make_server
from conveyor_sdk.process.token_check import TokenCheck
from conveyor_sdk.wire import connectors_pb2 as wire
from conveyor_sdk.wire import connectors_pb2_grpc, info_pb2, info_pb2_grpc

CHECKS_MAX = 4
"""The number of checks that run at once. Further ones wait."""
SERVICES_MAX = 64
"""A sidecar ignores a process that describes more services."""
MESSAGE_BYTES_MAX = 64 * 1024 * 1024
_SERVICES = ("conveyor.service.v1.ServiceInfo", "conveyor.service.v1.ConnectorHost")

Context = grpc.aio.ServicerContext[Any, Any]


@dataclass(frozen=True, slots=True)
class HostSettings:
    """The options of `conveyor-connectors`."""

    policy: Policy
    sockets: Path
    state: str = field(repr=False)
    namespace: str = "default"
    labels: Mapping[str, str] = field(default_factory=dict)
    token: str = field(default="", repr=False)


def offer_of(settings: HostSettings, catalog: Catalog) -> info_pb2.ConnectorOffer:
    """List the installed connectors. Those that the policy does not allow are not imported."""
    offer = info_pb2.ConnectorOffer(labels=settings.labels)
    for name, kind in catalog.names():
        if kind not in KINDS:
            continue
        offered = offer.types.add(name=name, kind=KINDS[kind])
        if not settings.policy.offers(name):
            offered.problem = not_allowed(name)
            continue
        try:
            catalog.load_runnable(name, kind)
        except ConnectorUnavailableError as error:
            offered.problem = str(error)
    return offer


class Host(info_pb2_grpc.ServiceInfoServicer, connectors_pb2_grpc.ConnectorHostServicer):
    """`ServiceInfo` and `ConnectorHost`."""

    def __init__(self, settings: HostSettings, offer: info_pb2.ConnectorOffer) -> None:
        self._settings = settings
        self._checks = asyncio.Semaphore(CHECKS_MAX)
        self._description = info_pb2.DescribeResponse(
            sdk=f"conveyor-connectors/{version('conveyor-connectors')}",
            boot=secrets.token_hex(8),
            connectors=offer,
        )
        self.workers = Supervisor(partial(announce, settings.sockets / HOST_SOCKET))

    async def Describe(  # noqa: N802 - the name of the RPC
        self, request: info_pb2.DescribeRequest, context: Context
    ) -> info_pb2.DescribeResponse:
        """Return the offer, and the services that a crashed worker cannot describe itself."""
        crashed = islice(self.workers.crashed_services(), SERVICES_MAX)
        response = info_pb2.DescribeResponse(services=crashed)
        response.MergeFrom(self._description)
        return response

    async def Configure(  # noqa: N802 - the name of the RPC
        self, request: wire.ConfigureRequest, context: Context
    ) -> wire.ConfigureResponse:
        """Start, replace and stop workers in the background."""
        pipelines: dict[str, list[wire.ConnectorStage]] = defaultdict(list)
        for stage in sorted(request.stages, key=lambda one: one.stage):
            pipelines[stage.pipeline].append(stage)
        self.workers.configure({name: self._spec(stages) for name, stages in pipelines.items()})
        return wire.ConfigureResponse()

    async def Check(  # noqa: N802 - the name of the RPC
        self, request: wire.ConnectorCheckRequest, context: Context
    ) -> wire.ConnectorCheckResponse:
        """Test a stage's configuration against its external system."""
        async with self._checks:
            findings = await run_check(self._spec([request.stage]))
        return wire.ConnectorCheckResponse(findings=findings)

    def _spec(self, stages: Sequence[wire.ConnectorStage]) -> WorkerSpec:
        settings = self._settings
        for stage in stages:
            if (namespace := stage.pipeline.partition("/")[0]) != settings.namespace:
                stage.ClearField("config")
                stage.ClearField("secrets")
                stage.problem = (
                    f"the connector host serves the namespace {settings.namespace!r}, not "
                    f"{namespace!r}; start it with the namespace of its sidecar"
                )
        socket = str(worker_socket(settings.sockets, stages[0].pipeline))
        return WorkerSpec(tuple(stages), settings.policy, settings.state, socket, settings.token)


@asynccontextmanager
async def serving(settings: HostSettings, offer: info_pb2.ConnectorOffer) -> AsyncIterator[None]:
    """Serve for the duration of the block, and then until the workers have drained."""
    host, socket = Host(settings, offer), settings.sockets / HOST_SOCKET
    server = make_server(
        [("grpc.max_receive_message_length", MESSAGE_BYTES_MAX)],
        interceptors=[TokenCheck(settings.token)] if settings.token else [],
    )
    info_pb2_grpc.add_ServiceInfoServicer_to_server(host, server)
    connectors_pb2_grpc.add_ConnectorHostServicer_to_server(host, server)
    reflection.enable_server_reflection((*_SERVICES, reflection.SERVICE_NAME), server)
    server.add_insecure_port(f"unix:{socket}")
    runnable = sorted({one.name for one in offer.types if not one.problem})
    await host.workers.prepare(settings.policy, runnable)
    await server.start()
    announce(socket)
    try:
        yield
    finally:
        try:
            await host.workers.close()
        finally:
            await server.stop(0)
