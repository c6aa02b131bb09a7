"""The gRPC server on which a node serves barriers and scans to its peers.

A single port means one address to publish, one identity to verify and one place to cancel calls in
flight. The code that starts the server publishes its address, once it is listening.
"""

from __future__ import annotations

import socket
from collections.abc import Callable

import grpc.aio

from conveyor_control.tls import ClusterTls, add_cluster_port
from conveyor_raft.transport.channels import make_server

_OPTIONS = (
    ("grpc.so_reuseport", 0),  # Fail if the port is in use instead of sharing it.
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.min_ping_interval_without_data_ms", 10_000),
)
_ANY_HOST = {"", "0.0.0.0", "::", "[::]"}  # noqa: S104 - wildcards cannot be advertised


class ClusterServer:
    """A gRPC server for cluster traffic.

    Each of `services` is a function that adds a service to the server, such as
    `RemoteStoreService.add_to`.
    """

    def __init__(
        self, *services: Callable[[grpc.aio.Server], None], tls: ClusterTls | None = None
    ) -> None:
        self._services = services
        self._tls = tls
        self._server: grpc.aio.Server | None = None

    async def start(self, bind: str, advertise_host: str | None = None) -> str:
        """Listen on `bind` (`host:port`), and return the address to advertise.

        Port 0 selects a free port. `advertise_host` defaults to the host of `bind`, or to this
        machine's host name if that is a wildcard.

        Raises:
            ValueError: `bind` is not `host:port`.
            RuntimeError: The address cannot be bound.
        """
        host, colon, port = bind.rpartition(":")
        if not colon or not port.isdecimal():
            raise ValueError(f"{bind!r} is not a valid listen address: it must be host:port")
        server = make_server(_OPTIONS)
        for add_service in self._services:
            add_service(server)
        bound = add_cluster_port(server, bind, self._tls)
        await server.start()
        self._server = server
        if advertise_host is None:
            advertise_host = socket.gethostname() if host in _ANY_HOST else host
        if ":" in advertise_host and not advertise_host.startswith("["):
            advertise_host = f"[{advertise_host}]"
        return f"{advertise_host}:{bound}"

    async def stop(self, grace: float = 1.0) -> None:
        """Stop accepting calls, and cancel those still in flight after `grace` seconds."""
        if self._server is not None:
            await self._server.stop(grace)
            self._server = None
