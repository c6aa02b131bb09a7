"""A gRPC server with Conveyor's standard configuration.

- `grpc.so_reuseport=0`, so that a second process fails to bind the port. By default, Linux would
  split the connections between the two.
- The pending-request limits are far above gRPC's, which cancels calls at random once about a
  thousand are waiting. The interceptors limit the calls instead, and respond with a busy error.
- Message size and keepalive come from the settings.
- Reflection, the standard interceptors and health are always enabled. The health of `""` reports
  liveness, and that of each service reports readiness.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from types import TracebackType
from typing import TYPE_CHECKING, Self

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from conveyor_grpc.errors import ListenError
from conveyor_grpc.interceptors import (
    CALLS_MAX,
    STREAMS_MAX,
    CallStatistics,
    server_interceptors,
)
from conveyor_registry.model import is_loopback
from conveyor_sdk.process.channels import make_server

if TYPE_CHECKING:
    from conveyor_grpc.caller_limits import LimitedCallers

PENDING_MAX = 65_536
HANDSHAKE_MAX_S = 10
"""The handshake timeout for new connections. gRPC's default is two minutes."""
UNREAD_STAYS_SMALL = [("grpc.http2.bdp_probe", 0)]
"""Keeps the flow-control window at 64 KiB, which bounds the memory of unread messages."""
STREAMS_PER_CONNECTION = [("grpc.max_concurrent_streams", 256)]
"""The limit is above the per-caller limits, and clients queue further calls. A cancelled call
counts until Python has handled it, so gRPC itself cheaply rejects a flood of cancellations.
"""


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The configurable limits and credentials of a server."""

    message_bytes_max: int = 16 * 1024 * 1024
    keepalive_interval_s: int = 30
    calls_max: int = CALLS_MAX
    streams_max: int = STREAMS_MAX
    credentials: grpc.ServerCredentials | None = field(default=None, repr=False)
    loopback_in_the_clear: bool = False
    """With `credentials`, use TLS only for other machines and plaintext on loopback."""

    def arguments(self) -> list[tuple[str, int]]:
        """Return the gRPC channel arguments."""
        return [
            ("grpc.so_reuseport", 0),
            ("grpc.server.max_pending_requests", PENDING_MAX),
            ("grpc.server.max_pending_requests_hard_limit", PENDING_MAX),
            ("grpc.max_send_message_length", self.message_bytes_max),
            ("grpc.max_receive_message_length", self.message_bytes_max),
            ("grpc.server_handshake_timeout_ms", HANDSHAKE_MAX_S * 1000),
            ("grpc.keepalive_time_ms", self.keepalive_interval_s * 1000),
            ("grpc.keepalive_timeout_ms", 10_000),
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.min_recv_ping_interval_without_data_ms", 5_000),
            ("grpc.http2.max_ping_strikes", 0),
        ]


class Server:
    """A gRPC server with health and reflection.

    Add services to `open()`, name them with `offers`, call `start`, and then `set_ready`.
    """

    def __init__(
        self,
        listen_address: str,
        options: ServerOptions | None = None,
        *,
        further_hosts: Sequence[str] = (),
        extra_interceptors: Sequence[grpc.aio.ServerInterceptor] = (),
        limited_callers: LimitedCallers | None = None,
    ) -> None:
        """Create a server without binding its port.

        Args:
            listen_address: `host:port`. Port 0 selects a free port.
            options: Limits and credentials.
            further_hosts: Additional hosts to listen on, with the same port.
            extra_interceptors: Interceptors that run inside the standard ones.
            limited_callers: Per-caller limits, which run outside the standard interceptors and
                before a request is read.
        """
        self.options = options or ServerOptions()
        self._listen_address = listen_address
        self._further_hosts = tuple(further_hosts)
        self._extra = tuple(extra_interceptors)
        self._limited = limited_callers
        self._services: list[str] = []
        self.statistics = CallStatistics()
        self._health = health.aio.HealthServicer()
        self._port: int | None = None
        self._server: grpc.aio.Server | None = None

    def open(self) -> grpc.aio.Server:
        """Return the underlying gRPC server, for the `add_..._to_server` functions."""
        if self._server is None:
            own = server_interceptors(
                self.statistics,
                calls_max=self.options.calls_max,
                streams_max=self.options.streams_max,
            )
            arguments = self.options.arguments()
            outermost: list[grpc.aio.ServerInterceptor] = []
            if self._limited is not None:
                self._limited.statistics = self.statistics
                outermost.append(self._limited)
                arguments += UNREAD_STAYS_SMALL + STREAMS_PER_CONNECTION
            self._server = make_server(arguments, interceptors=[*outermost, *own, *self._extra])
            health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        return self._server

    def offers(self, names: Iterable[str]) -> None:
        """Declare the names of the added services, for reflection and readiness."""
        self._services.extend(names)

    @property
    def address(self) -> str:
        """The bound address as `host:port`, or the configured address before `bind`."""
        if self._port is None:
            return self._listen_address
        return f"{self._listen_address.rpartition(':')[0]}:{self._port}"

    async def bind(self) -> str:
        """Bind the port and return the address. Services can still be added afterwards.

        Raises:
            ListenError: The port is in use, or the address is not local.
        """
        try:
            port = self._add_port(address := self._listen_address)
            for host in self._further_hosts:
                self._add_port(address := f"{host}:{port}")
        except RuntimeError as error:
            await self.open().stop(None)
            raise ListenError(
                f"cannot listen on {address}: the port is in use or the address is not local; "
                "stop the other process or choose another address"
            ) from error
        self._port = port
        return self.address

    def _add_port(self, address: str) -> int:
        credentials = self.options.credentials
        if credentials is None or (self.options.loopback_in_the_clear and is_loopback(address)):
            return self.open().add_insecure_port(address)
        return self.open().add_secure_port(address, credentials)

    async def start(self) -> None:
        """Start serving, and bind the port first if necessary. The services start as not ready."""
        if self._port is None:
            await self.bind()
        server = self.open()
        reflected = [*self._services, health.SERVICE_NAME, reflection.SERVICE_NAME]
        reflection.enable_server_reflection(reflected, server)
        await self.set_ready(False)
        await self._health.set("", health_pb2.HealthCheckResponse.SERVING)
        await server.start()

    async def set_ready(self, ready: bool) -> None:
        """Set the health status of all declared services."""
        status = (
            health_pb2.HealthCheckResponse.SERVING
            if ready
            else health_pb2.HealthCheckResponse.NOT_SERVING
        )
        for name in self._services:
            await self._health.set(name, status)

    async def stop(self, grace_s: float = 1.0) -> None:
        """Reject new calls, wait `grace_s` for calls in flight, and stop. Idempotent."""
        if self._server is None:
            return
        server, self._server = self._server, None
        await self._health.enter_graceful_shutdown()
        await server.stop(grace_s)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.stop()
