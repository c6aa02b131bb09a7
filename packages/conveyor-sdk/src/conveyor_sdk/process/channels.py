"""How processes reach each other by gRPC: `open_channel` makes every channel, `make_server` every
server.

conveyor-raft and conveyor-sdk know nothing of each other, so this file stands in both, word for
word; `tools/tests/test_channels.py` sees to it, and that nobody makes a channel elsewhere.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import grpc
import grpc.aio

OPTIONS: Mapping[str, int | str] = {
    # The proxy that http_proxy and its like name is for the web, and knows none of our processes.
    "grpc.enable_http_proxy": 0,
    # Timeouts and retries are the caller's affair, not that of whoever runs the name server.
    "grpc.service_config_disable_resolution": 1,
    # A connection of its own, with a history of its own.
    "grpc.use_local_subchannel_pool": 1,
    # A process may come back under another address, and gRPC would look the name up each 30 s only.
    "grpc.dns_min_time_between_resolutions_ms": 1_000,
    "grpc.initial_reconnect_backoff_ms": 100,
    "grpc.max_reconnect_backoff_ms": 1_000,
    # This is also the time that one attempt to connect has.
    "grpc.min_reconnect_backoff_ms": 1_000,
    "grpc.max_receive_message_length": 16 * 1024 * 1024,
    # An error's reason travels as metadata, of which gRPC takes 8 KiB; more hides the error itself.
    "grpc.max_metadata_size": 1024 * 1024,
    "grpc.keepalive_time_ms": 30_000,
    "grpc.keepalive_timeout_ms": 10_000,
    "grpc.http2.max_pings_without_data": 0,
}
"""What every channel has, unless it is told otherwise."""


def open_channel(
    address: str,
    options: Mapping[str, int | str] | None = None,
    *,
    credentials: grpc.ChannelCredentials | None = None,
    interceptors: Sequence[grpc.aio.ClientInterceptor] | None = None,
) -> grpc.aio.Channel:
    """Return a channel; it connects when it is used.

    Args:
        address: `host:port`, or `unix:PATH`.
        options: What is different from `OPTIONS`, by gRPC's names.
        credentials: TLS; None speaks in the clear.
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

    Those functions add each method twice: under its service, which is enough, and by itself. gRPC
    for asyncio waits for every method of the second kind apart, and looks at all of them whenever a
    call comes: a server of 60 methods would spend most of a short call's time on that.

    Args:
        options: Channel arguments, by gRPC's names.
        interceptors: Called around each call.
        calls_max: More at once are refused.
    """
    server = grpc.aio.server(
        interceptors=interceptors, options=options, maximum_concurrent_rpcs=calls_max
    )
    server.add_registered_method_handlers = _leave_out  # type: ignore[method-assign]
    return server


def _leave_out(service_name: str, method_handlers: Mapping[str, object]) -> None:
    """Add nothing; see `make_server`."""
