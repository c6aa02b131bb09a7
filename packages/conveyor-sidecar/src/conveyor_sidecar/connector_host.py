"""Tells the local connector host which stages to run, and forwards checks to it.

The host always receives the whole set, with the secrets resolved. The set is sent again when the
routing table, a secret or the host's boot ID changes. Nothing is sent before the first table or
during a drain, so the host's workers keep running while the sidecar restarts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import grpc

from conveyor_config.secret_files import NoSecretError
from conveyor_grpc.convert.connectors import hosted_stages
from conveyor_grpc.errors import DeniedError, NotReadyError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import table_pb2
from conveyor_grpc.wire.connector_checks_pb2 import CheckConnectorRequest
from conveyor_grpc.wire.connector_checks_pb2_grpc import ConnectorChecksServicer
from conveyor_registry.model.secret_references import Reference
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.wire import connectors_pb2 as wire
from conveyor_sdk.wire.connectors_pb2_grpc import ConnectorHostStub
from conveyor_sidecar.discovery import FoundProcess, connector_host
from conveyor_sidecar.routing.services.secrets import SecretConfig, waits_for
from conveyor_sidecar.routing.token_channel import with_token

if TYPE_CHECKING:
    from conveyor_sdk.wire.connectors_pb2_grpc import ConnectorHostAsyncStub

logger = logging.getLogger(__name__)

SERVICE = "conveyor.control.v1.ConnectorChecks"
CONFIGURE_S, CHECK_S = 10.0, 110.0
RETRY_S = 1.0

ReadSecret = Callable[[Reference], str]
"""Returns a secret's value, or raises `NoSecretError`. It may block."""


class ConnectorHostLink(ConnectorChecksServicer):
    """The sidecar's side of `ConnectorHost`.

    Args:
        processes: Returns the discovered processes.
        read_secret: Reads one of the sidecar's secrets.
        namespace: The sidecar's namespace.
        token: The local token, or an empty string for none.
    """

    def __init__(
        self,
        processes: Callable[[], Iterable[FoundProcess]],
        read_secret: ReadSecret,
        *,
        namespace: str,
        token: str = "",
    ) -> None:
        self._processes = processes
        self._read_secret = read_secret
        self._namespace = namespace
        self._token = token
        self._table: table_pb2.SidecarTable | None = None
        self._accepted: tuple[str, wire.ConfigureRequest] | None = None
        self._due = asyncio.Event()
        self._trouble = ""

    def on_table(self, table: table_pb2.SidecarTable | None) -> None:
        """Adopt a routing table. With None, the host keeps its present stages."""
        self._table = table
        self._due.set()

    def refresh(self) -> None:
        """Read the secrets again, and look for a new host."""
        self._due.set()

    async def run(self) -> None:
        """Keep the host configured, until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            host = connector_host(self._processes())
            if host is None or self._table is None:
                continue
            stages = await asyncio.to_thread(self._resolved, hosted_stages(self._table))
            if not await self._configure(host, wire.ConfigureRequest(stages=stages)):
                await asyncio.sleep(RETRY_S)
                self._due.set()

    async def Check(  # noqa: N802
        self, request: CheckConnectorRequest, context: Context
    ) -> wire.ConnectorCheckResponse:
        """Have the host check a configuration, with this sidecar's secrets."""
        if request.pipeline.partition("/")[0] != self._namespace:
            raise DeniedError(f"this sidecar serves only the namespace {self._namespace!r}")
        host = connector_host(self._processes())
        if host is None:
            raise NotReadyError("this sidecar has no connector host")
        written = wire.ConnectorStage(
            pipeline=request.pipeline,
            stage=request.stage,
            service=request.service,
            connector=request.connector,
            kind=request.kind,
            written_config=request.config,
        )
        (stage,) = await asyncio.to_thread(self._resolved, [written])
        try:
            async with self._stub(host) as stub:
                return await stub.Check(wire.ConnectorCheckRequest(stage=stage), timeout=CHECK_S)
        except grpc.aio.AioRpcError as error:
            raise NotReadyError(f"the connector host failed: {_status(error)}") from None

    async def _configure(self, host: FoundProcess, request: wire.ConfigureRequest) -> bool:
        """Send the stages unless the host has them already. Return False if that fails."""
        if self._accepted == (host.boot, request):
            return True
        self._accepted = None  # A call that fails may still have had its effect.
        try:
            async with self._stub(host) as stub:
                await stub.Configure(request, timeout=CONFIGURE_S)
        except grpc.aio.AioRpcError as error:
            if _status(error) != self._trouble:
                logger.warning("cannot configure the connector host; retrying: %s", _status(error))
            self._trouble = _status(error)
            return False
        self._accepted, self._trouble = (host.boot, request), ""
        logger.info("configured the connector host with %d stages", len(request.stages))
        return True

    def _resolved(self, stages: Sequence[wire.ConnectorStage]) -> Sequence[wire.ConnectorStage]:
        """Fill in each stage's `config` and `secrets`, or its `problem`. It blocks."""
        for stage in stages:
            config = SecretConfig(stage.written_config)
            values, reasons = {}, []
            for reference in sorted(config.references):
                try:
                    values[reference] = self._read_secret(reference)
                except NoSecretError as error:
                    reasons.append(f"{waits_for((reference,))}: {error}")
            if reasons:
                stage.problem = "; ".join(reasons)
                continue
            config.fill(values)
            stage.config.update(config.told())
            stage.secrets.extend(values.values())
        return stages

    @asynccontextmanager
    async def _stub(self, host: FoundProcess) -> AsyncIterator[ConnectorHostAsyncStub]:
        async with open_channel(host.endpoint) as channel:
            yield ConnectorHostStub(with_token(channel, lambda: self._token))


def _status(error: grpc.aio.AioRpcError) -> str:
    return f"{error.code().name}: {(error.details() or '')[:200]}"
