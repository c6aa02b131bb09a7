"""A channel to the router cluster that finds the leader automatically.

The channel can start from any list of router addresses, and each channel starts at a different one.
A call goes to the last known leader. The channel follows up to `HOPS_MAX` not-leader redirects in a
row, then assumes an election, waits, and tries all known routers again. It also learns member
addresses from responses, so it keeps working after all initial addresses are gone.

A call is retried until its deadline if it certainly had no effect: nothing was sent, or the router
said so. A `repeatable` call is also retried after an unknown outcome.

To know whether a request was sent, the channel waits for READY before each call, so a refused
connection fails before anything is sent. An unresponsive host is abandoned after one second. A
responsive host gets half of the call's timeout for the TLS handshake, which continues in the
background while the next router is tried.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Self, TypeVar

import grpc

from conveyor_grpc.errors import (
    BusyError,
    ControlError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
    from_rpc_error,
)
from conveyor_grpc.tcp_probe import tcp_probe
from conveyor_grpc.watched_router import WatchedRouter
from conveyor_sdk.process.backoff import Backoff
from conveyor_sdk.process.channels import open_channel

if TYPE_CHECKING:  # Plaintext clients should not have to import `cryptography`.
    from conveyor_grpc.identity.call_security import CallSecurity, Presented

Request = TypeVar("Request")
Response = TypeVar("Response")
UnaryMethod = Callable[[grpc.aio.Channel], grpc.aio.UnaryUnaryMultiCallable[Request, Response]]
StreamMethod = Callable[[grpc.aio.Channel], grpc.aio.UnaryStreamMultiCallable[Request, Response]]

TIMEOUT_S = 5.0
"""Default deadline of a unary call, retries included."""

HOPS_MAX = 3
UNANSWERED_S = 1.0
"""A host that does not accept a TCP connection within this time is considered down."""
CONNECT_TIMEOUT_S = 2.0
"""The timeout of a plaintext connect, and the minimum timeout of a TLS handshake."""
HANDSHAKE_MAX_S = 10.0
"""Routers abort handshakes that take longer."""
PAUSE_MIN_S, PAUSE_MAX_S = 0.05, 1.0
LEARNED_MAX = 32
"""The limit on learned addresses. A cluster has three to seven routers."""


def split_endpoints(text: str) -> list[str]:
    """Split a comma-separated address list such as `CLUSTER_ENDPOINT`.

    Blank and duplicate entries are dropped.

    Raises:
        ValueError: An entry is not `host:port`, or the list is empty.
    """
    endpoints = list(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    for endpoint in endpoints:
        host, colon, port = endpoint.rpartition(":")
        if not colon or not host or not port.isdigit() or not 0 < int(port) < 65536:
            raise ValueError(f"{endpoint!r} is not an address of the form host:port")
    if not endpoints:
        raise ValueError("no router address given; expected host:port[,host:port...]")
    return endpoints


class LeaderChannel:
    """A channel to the leader of one router cluster.

    It can be shared within one event loop. Close it when you are done, or use it as an async
    context manager:

    ```python
    async with LeaderChannel(["127.0.0.1:50051"]) as channel:
        status = await RouterAdminClient(channel).cluster_status()
    ```
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        message_bytes_max: int = 16 * 1024 * 1024,
        keepalive_interval_s: int = 30,
        credentials: grpc.ChannelCredentials | None = None,
        security: CallSecurity | None = None,
        metadata: Sequence[tuple[str, str]] | None = None,
    ) -> None:
        """Create a channel. It connects on the first call.

        Args:
            endpoints: The `host:port` client addresses of any routers.
            message_bytes_max: The largest message in either direction.
            keepalive_interval_s: The interval between keepalive pings on an idle connection.
            credentials: Static TLS credentials. Without these or `security`, the channel uses
                plaintext.
            security: This process's TLS identity. The channel picks up renewed certificates.
            metadata: Metadata to send with every call.
        """
        if not endpoints:
            raise ValueError("a LeaderChannel needs at least one router address")
        self._given = tuple(dict.fromkeys(endpoints))
        self._learned: dict[str, None] = {}
        self._members: tuple[str, ...] = ()
        self._watching = WatchedRouter()
        self._leader: str | None = None
        self._watched: str | None = None
        # Send the first call to the router that will serve the table watch, to save a connection.
        self._next = self._given.index(min(self._given, key=self._watching.rank))
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._users: Counter[grpc.aio.Channel] = Counter()
        """The number of calls that are using each channel."""
        self._credentials = credentials
        self._security = security
        self._metadata = metadata
        self._presented: dict[str, Presented] = {}
        """The credentials that each secured channel was opened with, by address."""
        self._options: dict[str, int | str] = {
            "grpc.max_send_message_length": message_bytes_max,
            "grpc.max_receive_message_length": message_bytes_max,
            "grpc.keepalive_time_ms": keepalive_interval_s * 1000,
            # Responses are small, and BDP probing would add a ping to each of them.
            "grpc.http2.bdp_probe": 0,
            **({} if security is None else security.options),
        }
        self._uses_tls = credentials is not None or security is not None
        if self._uses_tls:  # gRPC also uses the minimum backoff as its connect timeout.
            self._options["grpc.min_reconnect_backoff_ms"] = int(HANDSHAKE_MAX_S * 1000)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Calls in flight fail."""
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            await channel.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All known router addresses: the initial ones, then the learned ones."""
        return self._given + tuple(
            address for address in self._learned if address not in self._given
        )

    @property
    def leader(self) -> str | None:
        """The address of the last router that served a call for the leader.

        This is the leader itself, or a follower that relays this client's requests.
        """
        return self._leader

    @property
    def watched(self) -> str | None:
        """The address of the router on which the latest stream was opened."""
        return self._watched

    def learn(self, addresses: Iterable[str]) -> None:
        """Add the member addresses from a response, evicting the oldest learned ones if needed."""
        members = tuple(filter(None, addresses))
        self._members = members or self._members
        for address in members:
            self._learned.pop(address, None)
            self._learned[address] = None
        while len(self._learned) > LEARNED_MAX:
            self._learned.pop(next(iter(self._learned)))

    async def call(
        self,
        method: UnaryMethod[Request, Response],
        request: Request,
        *,
        timeout_s: float = TIMEOUT_S,
        repeatable: bool = False,
    ) -> Response:
        """Call `method` on the leader.

        Args:
            method: Returns the stub method for a channel, such as `lambda channel:
                RouterAdminStub(channel).Apply`.
            request: The request message.
            timeout_s: The overall timeout, including redirects and retries.
            repeatable: Whether the call is idempotent and may be retried after an unknown outcome.

        Raises:
            ControlError: The router rejected the request, or the call failed with
                `UnreachableError`, `NotLeaderError` (there is no leader), `DeadlineError` or
                `UnknownOutcomeError`.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        connect_s = max(timeout_s / 2, CONNECT_TIMEOUT_S)
        answer_s = max(timeout_s / 2, 0.25) if repeatable else timeout_s
        # A later retry would time out, and its error would hide the cause of the earlier ones.
        retry_until = deadline - min(timeout_s / 4, 0.1)
        route = _Route(self, self._leader or self._rotate())
        while True:
            try:
                response = await self._attempt(
                    route.address,
                    method,
                    request,
                    deadline,
                    connect_s=connect_s,
                    answer_s=answer_s,
                )
            except ControlError as error:
                if not isinstance(error, _TRANSIENT) or not (error.retry_safe or repeatable):
                    raise
                wait_s = route.after(error)
                if loop.time() + wait_s >= retry_until:
                    raise
                await asyncio.sleep(wait_s)
                if loop.time() >= retry_until:
                    raise
            else:
                self._leader = route.address
                return response

    async def call_any(
        self,
        method: UnaryMethod[Request, Response],
        request: Request,
        *,
        endpoint: str | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> Response:
        """Call `method` on `endpoint`, or on the first router that responds, leader or not."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        candidates = [endpoint] if endpoint is not None else self._in_turn()
        last: ControlError | None = None
        for place, address in enumerate(candidates):
            # Split the remaining time, so that one hung router cannot use all of it.
            now = loop.time()
            share_s = (deadline - now) / (len(candidates) - place)
            try:
                return await self._attempt(address, method, request, now + share_s)
            except (DeadlineError, NotReadyError, UnreachableError) as error:
                last = error
        raise last or DeadlineError(f"no router responded within {timeout_s} s", retry_safe=True)

    async def stream_any(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        *,
        silence_s: float,
        movable: bool = False,
    ) -> AsyncGenerator[Response, None]:
        """Read a server stream from this client's preferred router until the server ends it.

        After a stream ends, the next one is opened on a different router.

        Args:
            method: Returns the stub method for a channel.
            request: The message that opens the stream.
            silence_s: The stream is considered dead after this long without a message.
            movable: Also end the stream when the preferred router becomes available or this process
                has a new certificate. The caller then opens a new stream.

        Raises:
            ControlError: The stream failed. Open a new one.
        """
        now = asyncio.get_running_loop().time
        address = self._watching.choose(self._members or self._given, now())
        moves = False
        try:
            async with self._use(address) as channel:
                await self._connect(channel, address, min(silence_s, HANDSHAKE_MAX_S))
                stream = method(channel)(request, metadata=self._metadata)
                self._watched = address
                try:
                    while not moves:
                        async with asyncio.timeout(silence_s):
                            message = await stream.read()
                        if message is grpc.aio.EOF:
                            return
                        yield message  # type: ignore[misc]  # EOF's class is a private one
                        moves = movable and (
                            self._is_outdated(address, channel) or await self._can_move(address)
                        )
                finally:
                    stream.cancel()
        except TimeoutError:
            raise DeadlineError(
                f"{address}: no message received for {silence_s} s", retry_safe=True
            ) from None
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error, address) from error
        finally:
            if not moves:
                self._watching.avoid(address, now())

    def _is_outdated(self, address: str, channel: grpc.aio.Channel) -> bool:
        """Return whether a channel was opened with a certificate that has since been renewed."""
        security = self._security
        return security is not None and (
            self._channels.get(address) is not channel
            or self._presented.get(address) != security.newest()
        )

    async def _can_move(self, watched: str) -> bool:
        """Return whether a watch should move to a preferred router that is reachable."""
        now_s = asyncio.get_running_loop().time()
        better = self._watching.choose(self._members or self._given, now_s)
        if better == watched:
            return False
        async with self._use(better) as channel:
            state = channel.get_state(try_to_connect=True)
        if state in _BROKEN:
            self._watching.avoid(better, now_s)
        return state is grpc.ChannelConnectivity.READY

    async def _attempt(
        self,
        address: str,
        method: UnaryMethod[Request, Response],
        request: Request,
        deadline: float,
        *,
        connect_s: float = math.inf,
        answer_s: float = math.inf,
    ) -> Response:
        """Call one router, with separate timeouts for connecting and for the response."""
        now = asyncio.get_running_loop().time
        async with self._use(address) as channel:
            await self._connect(channel, address, min(deadline - now(), connect_s))
            left = min(deadline - now(), answer_s)
            if left <= 0:
                raise DeadlineError(
                    f"{address}: connected too late to send the request", retry_safe=True
                )
            try:
                return await method(channel)(request, timeout=left, metadata=self._metadata)
            except grpc.aio.AioRpcError as error:
                raise from_rpc_error(error, address) from error

    @contextlib.asynccontextmanager
    async def _use(self, address: str) -> AsyncIterator[grpc.aio.Channel]:
        """Borrow the channel to a router for one call.

        The last user of a broken channel closes it, because gRPC would otherwise try to reconnect
        every second even without calls.
        """
        channel = await self._channel(address)
        self._users[channel] += 1
        try:
            yield channel
        finally:
            self._users[channel] -= 1
            if not self._users[channel]:
                del self._users[channel]
                # Replaced after a certificate renewal.
                if self._channels.get(address) is not channel:
                    await channel.close()
                elif channel.get_state() in _BROKEN:
                    del self._channels[address]
                    await channel.close()

    async def _connect(self, channel: grpc.aio.Channel, address: str, timeout_s: float) -> None:
        """Bring `channel` to READY, so that a failure here proves that nothing was sent."""
        if channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY:
            return
        if self._uses_tls:
            await self._await_handshake(channel, address, timeout_s)
        else:
            await _settled(channel, min(timeout_s, CONNECT_TIMEOUT_S))
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return
        if self._leader == address:
            self._leader = None
        said = f"cannot connect to router {address}; known routers: {', '.join(self.endpoints)}"
        if self._security is not None:  # gRPC reports a failed handshake like a closed port.
            said += (
                "; if it is running, check that both sides trust the same CA and that their "
                "clocks agree"
            )
        raise UnreachableError(said)

    async def _await_handshake(
        self, channel: grpc.aio.Channel, address: str, timeout_s: float
    ) -> None:
        """Wait for the TLS handshake, but give up early if the host is down."""
        probe_after_s = min(timeout_s, UNANSWERED_S / 2)
        if await _settled(channel, probe_after_s) or timeout_s <= probe_after_s:
            return
        async with tcp_probe(address) as answers:
            settled = await _settled(channel, min(timeout_s, UNANSWERED_S) - probe_after_s)
            answered = answers()
        if answered:
            await _settled(channel, timeout_s - UNANSWERED_S)
        elif not settled and self._channels.get(address) is channel:
            del self._channels[address]  # The next call reconnects from scratch.

    async def _channel(self, address: str) -> grpc.aio.Channel:
        if self._security is not None:
            await self._renew(address, self._security)
        channel = self._channels.get(address)
        if channel is None:
            credentials = self._credentials
            if self._security is not None:
                presented = self._presented[address] = self._security.newest()
                credentials = grpc.ssl_channel_credentials(*presented)
            channel = self._channels[address] = open_channel(
                address, self._options, credentials=credentials, interceptors=_interceptors()
            )
            for gone in self._channels.keys() - {*self.endpoints, self._leader, address}:
                if (forgotten := self._channels.pop(gone, None)) is not None:
                    await forgotten.close()
        return channel

    async def _renew(self, address: str, security: CallSecurity) -> None:
        """Retire a channel that has an outdated certificate. Its last user closes it."""
        if self._presented.get(address) == security.newest():
            return
        old = self._channels.pop(address, None)
        if old is not None and not self._users[old]:
            await old.close()

    def _rotate(self) -> str:
        """Return the next known address in round-robin order."""
        endpoints = self.endpoints
        self._next = (self._next + 1) % len(endpoints)
        return endpoints[self._next - 1]

    def _in_turn(self) -> list[str]:
        """Return all addresses, with the leader's first."""
        return list(dict.fromkeys([*([self._leader] if self._leader else []), *self.endpoints]))

    def _redirect(self, error: ControlError, asked: str) -> str | None:
        """Learn the addresses in `error`, and return the leader that it redirects to, if any."""
        if self._leader == asked:
            self._leader = None
        if not isinstance(error, NotLeaderError):
            return None
        self.learn(dict.fromkeys((*error.member_addresses, error.leader_address)))
        target = error.leader_address
        return target if target and target != asked else None


def _interceptors() -> Sequence[grpc.aio.ClientInterceptor] | None:
    """Return the tracing interceptors, or None if tracing is off in this process."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    from conveyor_grpc.client_tracing import (  # noqa: PLC0415
        trace_client_interceptors,
        tracing_is_off,
    )

    return None if tracing_is_off() else trace_client_interceptors()


class _Route:
    """The retry state of one call: the next address to try and the backoff."""

    def __init__(self, channel: LeaderChannel, address: str) -> None:
        self._channel = channel
        self._hops = 0
        self._failures = 0
        self._backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S, jitter=0.5)
        self.address = address

    def after(self, error: ControlError) -> float:
        """Choose the next address after a transient failure, and return the delay before it."""
        if isinstance(error, BusyError):
            return error.retry_after_s
        target = self._channel._redirect(error, self.address)
        if target is not None and self._hops < HOPS_MAX:
            self._hops += 1
            self.address = target
            return 0.0
        self._hops = 0
        self._failures += 1
        failed, self.address = self.address, self._channel._rotate()
        if self.address == failed:
            self.address = self._channel._rotate()
        elsewhere = self._failures % len(self._channel.endpoints)
        if elsewhere and isinstance(error, NotLeaderError | UnreachableError):
            return 0.0
        # The routers are busy or holding an election. Jitter keeps clients from retrying in step.
        return self._backoff.delay()


_TRANSIENT = (
    BusyError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)
_BROKEN = (grpc.ChannelConnectivity.TRANSIENT_FAILURE, grpc.ChannelConnectivity.SHUTDOWN)


async def _settled(channel: grpc.aio.Channel, timeout_s: float) -> bool:
    """Wait until a channel is ready or has failed. Return False on a timeout."""
    settled = (grpc.ChannelConnectivity.READY, *_BROKEN)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while (state := channel.get_state(try_to_connect=True)) not in settled:
                await channel.wait_for_state_change(state)
    return channel.get_state() in settled  # It may have settled while the event loop was busy.
