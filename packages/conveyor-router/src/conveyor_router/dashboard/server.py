"""Serves the dashboard in the event loop of the router."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import uvicorn

from conveyor_config import is_loopback
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ListenError
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.credentials import Credentials
from conveyor_router.dashboard.application import application
from conveyor_router.dashboard.exposure import Exposure
from conveyor_router.dashboard.page_pollers import NewestEvents, PagePollers
from conveyor_router.history.store import HistoryStore
from conveyor_sdk.carrier import wildcard_socket

CONNECTIONS_MAX = 256
"""Further connections get a 503 response."""
STOP_MAX_S = 1
ASK_TIMEOUT_S = 6.0


class Dashboard:
    """The dashboard server of one router. Start it with `run`.

    Args:
        listen_address: The address to listen on.
        router_address: The address of this router's gRPC services.
        credentials: This router's credentials, or None if authentication is off.
        public_url: See `exposure.Exposure`.
        proxy_authenticates: See `exposure.Exposure`.
    """

    def __init__(
        self,
        listen_address: str,
        router_address: str,
        credentials: Credentials | None,
        *,
        public_url: str = "",
        proxy_authenticates: bool = False,
    ) -> None:
        """Bind the port.

        Raises:
            ListenError: The port is in use, or the address is not local.
        """
        self._router = router_address
        self._credentials = credentials
        self._socket = _listening(listen_address)
        self._exposure = Exposure(is_loopback(listen_address), public_url, proxy_authenticates)

    @property
    def port(self) -> int:
        """The bound port."""
        port: int = self._socket.getsockname()[1]
        return port

    async def run(self, events: NewestEvents, history: HistoryStore | None = None) -> None:
        """Serve until cancelled. `events` supplies the recent changes, `history` the charts."""
        history = history or HistoryStore()
        known = self._credentials
        security = None if known is None else CallSecurity.to_routers(known)
        async with LeaderChannel([self._router], security=security) as channel:
            client = RouterAdminClient(channel, timeout_s=ASK_TIMEOUT_S)
            pollers = PagePollers(client, [self._router], events)
            server = _Server(
                uvicorn.Config(
                    application(pollers, self._credentials, self._router, self._exposure, history),
                    lifespan="off",
                    ws="none",
                    http="h11",
                    log_config=None,
                    log_level="warning",
                    access_log=False,
                    server_header=False,
                    proxy_headers=False,
                    limit_concurrency=CONNECTIONS_MAX,
                    timeout_graceful_shutdown=STOP_MAX_S,
                )
            )
            async with asyncio.TaskGroup() as group:
                serving = group.create_task(server.serve([self._socket]), name="dashboard")
                try:
                    await asyncio.shield(serving)
                finally:
                    pollers.close()
                    server.should_exit = True
                    await serving


class _Server(uvicorn.Server):
    """A uvicorn server that leaves signal handling to the router."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Do nothing."""
        yield


def _listening(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    try:
        everywhere = wildcard_socket(host, int(port))
        if everywhere is not None:
            return everywhere
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return socket.create_server((host, int(port)), family=family)
    except OSError as error:
        raise ListenError(
            f"cannot serve the dashboard on {address}: {error.strerror or error};"
            " choose another dashboard.listen_addr"
        ) from error
