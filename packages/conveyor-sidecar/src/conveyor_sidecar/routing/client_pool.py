"""Channels to services and peers, one per endpoint, kept as long as somebody uses them.

A channel is a connection that mends itself; opening one per call costs a handshake and loses the
flow-control state, so both routers take theirs from here. An endpoint's channel is opened at its
first use, shared, and closed when the routing table no longer names the endpoint (``retain``) or
the pool closes.

An endpoint may be pinned: then it is only a name here, and somebody else says at which addresses
it is reached, and how (`services/static_endpoints.py`).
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

if TYPE_CHECKING:  # who speaks in the clear needs no cryptography
    from conveyor_grpc.identity.call_security import CallSecurity, Presented

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
WINDOW_BYTES = 8 * 1024 * 1024
"""Wider than any credit, so that credit decides and HTTP/2 does not."""
_BREAK_KNOWN_S = 0.25
"""A channel knows so soon that its connection has broken."""
_BOTH_BREAK_S = 0.05
"""When a process dies, its connections end within this time of each other."""

_REPLACED_S = 30.0
"""Calls on a channel that another one has replaced have so long to end."""

_LOCAL_HANDSHAKE_MS = 20_000
"""A local service may take this long to connect: it is throttled, or its port would refuse."""

_NEVER_MS = 2**31 - 1
_UNDECIDED = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)


class NotPinnedError(RuntimeError):
    """An endpoint must not be connected to at present."""


@dataclass(frozen=True, slots=True)
class Pinned:
    """How an endpoint is reached, without asking a name server.

    Attributes:
        hosts: Its addresses, in the order in which they are tried.
        port: The same at all of them.
        server_name: What its server is called; with TLS it has to prove that.
        tls: Authorities, key and chain as PEM, each if there is one; None: in the clear.
        token: Returns what calls present; empty: nothing.
    """

    hosts: tuple[str, ...]
    port: int
    server_name: str
    tls: tuple[bytes | None, bytes | None, bytes | None] | None = field(repr=False)
    token: Callable[[], str] = field(repr=False, compare=False)

    @property
    def target(self) -> str:
        """The addresses as gRPC takes them: in one family."""
        if not any(":" in host for host in self.hosts):
            return "ipv4:" + ",".join(f"{host}:{self.port}" for host in self.hosts)
        hosts = (host if ":" in host else f"::ffff:{host}" for host in self.hosts)
        return "ipv6:" + ",".join(f"[{host}]:{self.port}" for host in hosts)

    def open(self, options: Mapping[str, int | str]) -> grpc.aio.Channel:
        """Return a channel with these options besides."""
        name = f"[{self.server_name}]" if ":" in self.server_name else self.server_name
        options = {**options, "grpc.default_authority": f"{name}:{self.port}"}
        if self.tls is None:
            return open_channel(self.target, options)
        options["grpc.ssl_target_name_override"] = self.server_name
        credentials = grpc.ssl_channel_credentials(*self.tls)
        return open_channel(self.target, options, credentials=credentials)


class ClientPool:
    """One channel per endpoint. Not thread-safe; belongs to the event loop that made it.

    Args:
        message_bytes_max: The longest message that is accepted.
        keepalive_ms: How often an endpoint is asked whether it is there; None: never.
        security: Says how calls to an endpoint are secured; None: they are in the clear.
        channels_max: Endpoints that may be in use at once.
        http2_client: Streams to this host take a connection of their own, without the gRPC library.
        token: Returns what every call to an endpoint presents; empty: nothing.
        pinned_only: What is not on this host is connected to only while it is pinned.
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
            # A channel says whether its process lives, also while its streams go elsewhere.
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
        """By endpoint: what a secured channel was made with."""
        keepalive_s = keepalive_ms / 1000 if keepalive_ms else None
        self._streams = StreamClients(message_bytes_max, keepalive_s) if http2_client else None

    def channel(self, endpoint: str) -> grpc.aio.Channel:
        """The endpoint's channel, opened now if it is the first time, or with a new certificate.

        Raises:
            NotPinnedError: It must not be connected to at present.
            RuntimeError: the pool is at its bound; the table names more endpoints than is sane.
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
        """Say how an endpoint is reached from now on; None: not at all."""
        if endpoint not in self._pinned or self._pinned[endpoint] != pinned:
            former = self._channels.pop(endpoint, None)
            if former is not None:
                self._replaced.start(_close_later(former), f"former channel to {endpoint}")
        self._pinned[endpoint] = pinned

    def token(self, endpoint: str) -> str:
        """Return what calls to an endpoint present; empty: nothing."""
        if endpoint not in self._pinned:
            return self._token(endpoint)
        pinned = self._pinned[endpoint]
        return "" if pinned is None else pinned.token()

    def plain_hosts(self, endpoint: str) -> Sequence[str] | None:
        """Return the addresses at which an endpoint may be spoken to in the clear.

        None if it is not pinned, and says so itself.
        """
        if endpoint not in self._pinned:
            return () if self._pinned_only and not is_beside(endpoint) else None
        pinned = self._pinned[endpoint]
        return () if pinned is None or pinned.tls is not None else pinned.hosts

    def _opened(self, endpoint: str) -> grpc.aio.Channel:
        if endpoint in self._pinned or (self._pinned_only and not is_beside(endpoint)):
            pinned = self._pinned.get(endpoint)
            if pinned is None:
                raise NotPinnedError(f"there is no way to {endpoint} at present")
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
        """Whether there is a newer certificate than the channel's.

        Such a channel is left to the calls on it, and closes when nobody has it any more.
        """
        known = self._presented.get(endpoint)
        return known is not None and known[0].newest() != known[1]

    def stream(self, endpoint: str, path: str) -> StreamCall:
        """Begin a call of a method that takes and gives streams of messages.

        Raises:
            RuntimeError: As for `channel`.
        """
        channel = self.channel(endpoint)
        if self._streams is None or endpoint in self._pinned or self._security(endpoint):
            return grpc_call(channel, path)
        return self._streams.call(endpoint, channel, path, bearer(self.token(endpoint)))

    def connected(self, endpoint: str) -> bool:
        """Whether the endpoint's channel is in use and its connection stands."""
        channel = self._channels.get(endpoint)
        return channel is not None and channel.get_state() is grpc.ChannelConnectivity.READY

    async def survived(self, endpoint: str, *, doubtful: bool) -> bool:
        """Whether the endpoint's connection still stands after a call on it has failed.

        The calls on a connection hear of its end before the channel does. So if the error is
        `doubtful`, one that may have been the connection's end, this waits for a moment.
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
        """Whether a channel's connection ended only because its streams take another one.

        Some servers close a connection without calls. If the streams to this one go on, its channel
        is connected once more, and nothing has happened.
        """
        streams = self._streams
        if streams is None or not streams.in_use(endpoint):
            return False
        return await self.reconnects(endpoint) and streams.in_use(endpoint)

    async def reconnects(self, endpoint: str) -> bool:
        """Whether a process whose connection has just ended takes another one at once."""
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
        """Return when the endpoint is no longer `connected`, or its server wants streams to end."""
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
        """Close every channel whose endpoint is not among these."""
        wanted = set(endpoints)
        self._pinned = {name: one for name, one in self._pinned.items() if name in wanted}
        for endpoint in [name for name in self._channels if name not in wanted]:
            await self.discard(endpoint)

    async def discard(self, endpoint: str) -> None:
        """Close the endpoint's channel, if it is open; calls on it end as cancelled."""
        channel = self._channels.pop(endpoint, None)
        self._presented.pop(endpoint, None)
        if self._streams is not None:
            self._streams.close(endpoint)
        if channel is not None:
            await channel.close()

    async def close(self) -> None:
        """Close all of them."""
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
