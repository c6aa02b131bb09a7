"""A pool of gRPC channels to services and peers, one per endpoint.

Opening a channel per call would cost a handshake and lose the flow-control state, so the local and
the remote router share pooled channels, which reconnect automatically. A channel is opened on first
use. It is closed when the routing table no longer names its endpoint (`retain`) or the pool closes.

An endpoint can be pinned. It is then only a name, and `services/static_endpoints.py` supplies its
addresses and credentials.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import grpc
import grpc.aio

from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import bearer, is_beside
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.stream_clients import StreamCall, StreamClients, grpc_call
from conveyor_sidecar.routing.token_channel import no_token, with_token

if TYPE_CHECKING:  # A plaintext sidecar does not need to import cryptography.
    from conveyor_grpc.identity.call_security import CallSecurity, Presented

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
WINDOW_BYTES = 8 * 1024 * 1024
"""Larger than any credit window, so that credit limits the flow and HTTP/2 does not."""
_BREAK_KNOWN_S = 0.25
"""A channel notices a broken connection within this time."""
_BOTH_BREAK_S = 0.05
"""When a process dies, its connections close within this time of each other."""

_REPLACED_S = 30.0
"""How long calls on a replaced channel have to finish."""

_LOCAL_HANDSHAKE_MS = 20_000
"""The handshake timeout for local services. A slow one is throttled; a dead one would refuse."""

_NEVER_MS = 2**31 - 1
_UNDECIDED = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)


class NotPinnedError(RuntimeError):
    """The endpoint has no approved addresses at the moment, so it cannot be dialled."""


@dataclass(frozen=True, slots=True)
class Pinned:
    """The resolved addresses and the credentials of an endpoint.

    Attributes:
        hosts: Its IP addresses, in the order in which they are tried.
        port: The port, which is the same for all addresses.
        server_name: The server's name, which TLS verifies.
        tls: The CA bundle, key and certificate chain as PEM, each optional. None means plaintext.
        token: Returns the token for calls, or an empty string for none.
    """

    hosts: tuple[str, ...]
    port: int
    server_name: str
    tls: tuple[bytes | None, bytes | None, bytes | None] | None = field(repr=False)
    token: Callable[[], str] = field(repr=False, compare=False)

    @property
    def target(self) -> str:
        """The addresses as a gRPC target, which requires a single address family."""
        if not any(":" in host for host in self.hosts):
            return "ipv4:" + ",".join(f"{host}:{self.port}" for host in self.hosts)
        hosts = (host if ":" in host else f"::ffff:{host}" for host in self.hosts)
        return "ipv6:" + ",".join(f"[{host}]:{self.port}" for host in hosts)

    def open(self, options: Mapping[str, int | str]) -> grpc.aio.Channel:
        """Open a channel with these additional options."""
        name = f"[{self.server_name}]" if ":" in self.server_name else self.server_name
        options = {**options, "grpc.default_authority": f"{name}:{self.port}"}
        if self.tls is None:
            return open_channel(self.target, options)
        options["grpc.ssl_target_name_override"] = self.server_name
        credentials = grpc.ssl_channel_credentials(*self.tls)
        return open_channel(self.target, options, credentials=credentials)


class ClientPool:
    """One channel per endpoint. Use it only from the event loop that created it.

    Args:
        message_bytes_max: The maximum size of a received message.
        keepalive_ms: The keepalive interval, or None to disable keepalive.
        security: Returns the TLS configuration for an endpoint, or None for plaintext.
        channels_max: The maximum number of open channels.
        http2_client: Whether streams to this host use the built-in HTTP/2 client, on a separate
            connection, instead of the gRPC library.
        token: Returns the token for calls to an endpoint, or an empty string for none.
        pinned_only: Whether endpoints on other hosts may be dialled only while they are pinned.
    """

    def __init__(
        self,
        *,
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        keepalive_ms: int | None = 30_000,
        security: Callable[[str], CallSecurity | None] = lambda _: None,
        channels_max: int = 1_024,
        http2_client: bool = True,
        token: Callable[[str], str] = no_token,
        pinned_only: bool = False,
    ) -> None:
        self._options: dict[str, int | str] = {
            "grpc.enable_retries": 0,
            "grpc.http2.lookahead_bytes": WINDOW_BYTES,
            "grpc.max_receive_message_length": message_bytes_max,
            "grpc.keepalive_time_ms": keepalive_ms or _NEVER_MS,
            # Never go idle: the channel's state shows whether the process is alive, even while its
            # streams use another connection.
            "grpc.client_idle_timeout_ms": _NEVER_MS,
        }
        self._security = security
        self._token = token
        self._pinned_only = pinned_only
        self._pinned: dict[str, Pinned | None] = {}
        self._replaced = OwnedTasks()
        self._channels_max = channels_max
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._presented: dict[str, tuple[CallSecurity, Presented]] = {}
        """The credentials with which each TLS channel was opened, by endpoint."""
        keepalive_s = keepalive_ms / 1000 if keepalive_ms else None
        self._streams = StreamClients(message_bytes_max, keepalive_s) if http2_client else None

    def channel(self, endpoint: str) -> grpc.aio.Channel:
        """Return the endpoint's channel, opening it on first use or after a renewal.

        Raises:
            NotPinnedError: The endpoint cannot be dialled at the moment.
            RuntimeError: The pool already has `channels_max` channels.
        """
        channel = self._channels.get(endpoint)
        if channel is None or (self._presented and self._is_outdated(endpoint)):
            if channel is None and len(self._channels) >= self._channels_max:
                raise RuntimeError(f"more than {self._channels_max} endpoints are in use at once")
            channel = self._opened(endpoint)
            if self.token(endpoint):
                channel = with_token(channel, partial(self.token, endpoint))
            self._channels[endpoint] = channel
        return channel

    def pin(self, endpoint: str, pinned: Pinned | None) -> None:
        """Set an endpoint's addresses and credentials. None forbids connections to it."""
        if endpoint not in self._pinned or self._pinned[endpoint] != pinned:
            former = self._channels.pop(endpoint, None)
            if former is not None:
                self._replaced.start(_close_later(former), f"former channel to {endpoint}")
        self._pinned[endpoint] = pinned

    def token(self, endpoint: str) -> str:
        """Return the token for calls to an endpoint, or an empty string for none."""
        if endpoint not in self._pinned:
            return self._token(endpoint)
        pinned = self._pinned[endpoint]
        return "" if pinned is None else pinned.token()

    def plain_hosts(self, endpoint: str) -> Sequence[str] | None:
        """Return the addresses at which an endpoint may be dialled in plaintext.

        None means that the endpoint is not pinned, so its own address applies.
        """
        if endpoint not in self._pinned:
            return () if self._pinned_only and not is_beside(endpoint) else None
        pinned = self._pinned[endpoint]
        return () if pinned is None or pinned.tls is not None else pinned.hosts

    def _opened(self, endpoint: str) -> grpc.aio.Channel:
        if endpoint in self._pinned or (self._pinned_only and not is_beside(endpoint)):
            pinned = self._pinned.get(endpoint)
            if pinned is None:
                raise NotPinnedError(
                    f"cannot connect to {endpoint}: the endpoint is not ready; `conveyor why` "
                    "shows the cause"
                )
            return pinned.open(self._options)
        security = self._security(endpoint)
        if security is None:
            slow = {"grpc.min_reconnect_backoff_ms": _LOCAL_HANDSHAKE_MS}
            return open_channel(endpoint, self._options | (slow if is_beside(endpoint) else {}))
        presented = security.newest()
        self._presented[endpoint] = security, presented
        credentials = grpc.ssl_channel_credentials(*presented)
        options = {**self._options, **security.options}
        return open_channel(endpoint, options, credentials=credentials)

    def _is_outdated(self, endpoint: str) -> bool:
        """Return whether the certificate was renewed since the channel was opened.

        An outdated channel keeps serving its open calls and closes when it is garbage collected.
        """
        known = self._presented.get(endpoint)
        return known is not None and known[0].newest() != known[1]

    def stream(self, endpoint: str, path: str) -> StreamCall:
        """Start a bidirectional streaming call.

        Raises:
            RuntimeError: As for `channel`.
        """
        channel = self.channel(endpoint)
        if self._streams is None or endpoint in self._pinned or self._security(endpoint):
            return grpc_call(channel, path)
        return self._streams.call(endpoint, channel, path, bearer(self.token(endpoint)))

    def connected(self, endpoint: str) -> bool:
        """Return whether the endpoint has a channel that is connected."""
        channel = self._channels.get(endpoint)
        return channel is not None and channel.get_state() is grpc.ChannelConnectivity.READY

    async def survived(self, endpoint: str, *, doubtful: bool) -> bool:
        """Return whether the endpoint is still connected after a call to it failed.

        Calls learn of a broken connection before the channel does. If `doubtful` is set, meaning
        that the error could come from a broken connection, this waits briefly for the channel's
        state to change.
        """
        if not self.connected(endpoint):
            return False
        if not doubtful:
            return True
        try:
            async with asyncio.timeout(_BREAK_KNOWN_S):
                await self._disconnected(endpoint)
        except TimeoutError:
            return True
        return False

    async def was_unused(self, endpoint: str) -> bool:
        """Return whether a channel was closed only for being idle, and has reconnected.

        Some servers close a connection without calls, which a channel is while its streams use the
        built-in HTTP/2 client. If those streams are still open, the disconnect is harmless.
        """
        streams = self._streams
        if streams is None or not streams.in_use(endpoint):
            return False
        return await self.reconnects(endpoint) and streams.in_use(endpoint)

    async def reconnects(self, endpoint: str) -> bool:
        """Return whether a process that just disconnected accepts a new connection."""
        await asyncio.sleep(_BOTH_BREAK_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(_BREAK_KNOWN_S):
                while (channel := self._channels.get(endpoint)) is not None:
                    state = channel.get_state(try_to_connect=True)
                    if state not in _UNDECIDED:
                        break
                    await channel.wait_for_state_change(state)
        return self.connected(endpoint)

    async def interrupted(self, endpoint: str) -> None:
        """Wait until the endpoint disconnects or its server sends GOAWAY."""
        waits = {asyncio.create_task(self._disconnected(endpoint))}
        if self._streams is not None:
            waits.add(asyncio.create_task(self._streams.goaway(endpoint)))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()

    async def _disconnected(self, endpoint: str) -> None:
        if self.connected(endpoint):
            await self._channels[endpoint].wait_for_state_change(grpc.ChannelConnectivity.READY)

    async def retain(self, endpoints: Iterable[str]) -> None:
        """Close the channels of all other endpoints."""
        wanted = set(endpoints)
        self._pinned = {name: one for name, one in self._pinned.items() if name in wanted}
        for endpoint in [name for name in self._channels if name not in wanted]:
            await self.discard(endpoint)

    async def discard(self, endpoint: str) -> None:
        """Close the endpoint's channel if it is open, cancelling its calls."""
        channel = self._channels.pop(endpoint, None)
        self._presented.pop(endpoint, None)
        if self._streams is not None:
            self._streams.close(endpoint)
        if channel is not None:
            await channel.close()

    async def close(self) -> None:
        """Close all channels."""
        await self.retain(())
        await self._replaced.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Endpoints with an open channel."""
        return tuple(self._channels)


async def _close_later(channel: grpc.aio.Channel) -> None:
    try:
        await asyncio.sleep(_REPLACED_S)
    finally:
        await channel.close()
