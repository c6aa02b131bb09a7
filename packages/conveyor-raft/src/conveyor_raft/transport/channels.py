"""The only constructors of gRPC channels (`open_channel`) and servers (`make_server`).

conveyor-raft and conveyor-sdk do not depend on each other, so each has an identical copy of this
module. `tools/tests/test_channels.py` checks that, and that no channel is created elsewhere.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import grpc
import grpc.aio

OPTIONS: Mapping[str, int | str] = {
    # The proxy in http_proxy and related variables is for the web and cannot reach our processes.
    "grpc.enable_http_proxy": 0,
    # The caller sets timeouts and retries; DNS records must not override them.
    "grpc.service_config_disable_resolution": 1,
    # Each channel has its own connection and its own backoff state.
    "grpc.use_local_subchannel_pool": 1,
    # A process may restart at another address, and gRPC would resolve its name only every 30 s.
    "grpc.dns_min_time_between_resolutions_ms": 1_000,
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1_000,
    # This is also the timeout of one connection attempt.
    "grpc.min_reconnect_backoff_ms": 1_000,
    "grpc.max_receive_message_length": 16 * 1024 * 1024,
    # Error details travel as metadata. Above gRPC's default of 8 KiB, the real error is lost.
    "grpc.max_metadata_size": 1024 * 1024,
    "grpc.keepalive_time_ms": 30_000,
    "grpc.keepalive_timeout_ms": 10_000,
    "grpc.http2.max_pings_without_data": 0,
}
"""The default options of every channel."""


def open_channel(
    address: str,
    options: Mapping[str, int | str] | None = None,
    *,
    credentials: grpc.ChannelCredentials | None = None,
    interceptors: Sequence[grpc.aio.ClientInterceptor] | None = None,
) -> grpc.aio.Channel:
    """Return a channel that connects on first use.

    Args:
        address: `host:port`, or `unix:PATH`.
        options: gRPC channel arguments that override `OPTIONS`.
        credentials: TLS credentials, or None for plaintext.
        interceptors: Called around each call.
    """
    arguments = list({**OPTIONS, **(options or {})}.items())
    if credentials is None:
        return grpc.aio.insecure_channel(address, arguments, interceptors=interceptors)
    return grpc.aio.secure_channel(address, credentials, arguments, interceptors=interceptors)


def make_server(
    options: Sequence[tuple[str, Any]] = (),
    *,
    interceptors: Sequence[grpc.aio.ServerInterceptor] = (),
    calls_max: int | None = None,
) -> grpc.aio.Server:
    """Return a server, to which `add_..._to_server` functions add services.

    Those functions register each method twice: under its service, which is sufficient, and
    individually. gRPC for asyncio waits on each individually registered method separately and scans
    them all for every call, which with 60 methods would dominate a short call. This server ignores
    the individual registrations.

    Args:
        options: gRPC channel arguments.
        interceptors: Called around each call.
        calls_max: The maximum number of concurrent calls. Further calls are rejected.
    """
    server = grpc.aio.server(
        interceptors=interceptors, options=options, maximum_concurrent_rpcs=calls_max
    )
    server.add_registered_method_handlers = _leave_out  # type: ignore[method-assign]
    return server


def _leave_out(service_name: str, method_handlers: Mapping[str, object]) -> None:
    """Register nothing; see `make_server`."""
