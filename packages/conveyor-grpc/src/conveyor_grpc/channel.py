"""A channel to the router cluster that finds the leader by itself.

Any list of router addresses is a good start; each channel begins elsewhere in it. Each call goes to
the router last known to lead; a not-leader answer names the leader's address, which is followed for
at most `HOPS_MAX` hops in a row before the channel pauses (an election is on) and starts over with
all the routers it knows.
Members named by answers are remembered, so one reachable address is enough even after all of the
given ones are gone.

What is repeated: always what was *surely not done* (nothing was sent, or the router said so), and
what is declared `repeatable` also after an unknown outcome. Everything ends with the call's
deadline.

Whether a request left this machine is known because a channel is brought to READY before the call
is made: a refused connection fails there, before anything is sent. A host that does not answer is
left after a second. One that does, and has to shake hands, has half of the call's time for it, and
goes on with it while another router is asked.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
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
from conveyor_grpc.knock import knocking
from conveyor_grpc.watched_router import WatchedRouter
from conveyor_sdk.process.channels import open_channel

if TYPE_CHECKING:  # who speaks in the clear needs no cryptography
    from conveyor_grpc.identity.call_security import CallSecurity, Presented

Request = TypeVar("Request")
Response = TypeVar("Response")
UnaryMethod = Callable[[grpc.aio.Channel], grpc.aio.UnaryUnaryMultiCallable[Request, Response]]
StreamMethod = Callable[[grpc.aio.Channel], grpc.aio.UnaryStreamMultiCallable[Request, Response]]

TIMEOUT_S = 5.0
"""Default deadline of a unary call, retries included."""

HOPS_MAX = 3
UNANSWERED_S = 1.0
"""A host that has not answered for so long has gone."""
CONNECT_TIMEOUT_S = 2.0
"""So long a connection in the clear may take, and a handshake at least: it may take half of the
call's time."""
HANDSHAKE_MAX_S = 10.0
"""Routers end a handshake that takes longer."""
PAUSE_MIN_S, PAUSE_MAX_S = 0.05, 1.0
LEARNED_MAX = 32
"""Bound on remembered addresses; a cluster has three to seven routers."""


def split_endpoints(text: str) -> list[str]:
    """Split a comma list such as `CLUSTER_ENDPOINT` holds; blanks and repetitions are dropped.

    Raises:
        ValueError: for an entry that is not `host:port`, or an empty list.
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
    """Calls the leading router of one cluster. Safe to share within one event loop; close it
    at the end.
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
        """Prepare a channel; nothing is connected until the first call.

        Args:
            endpoints: client addresses `host:port` of any routers.
            message_bytes_max: largest message in either direction.
            keepalive_interval_s: pause between keepalive pings on an idle connection.
            credentials: TLS; None speaks plaintext.
            security: TLS as this process, which follows the renewals of its certificate.
            metadata: goes with every call.
        """
        if not endpoints:
            raise ValueError("a LeaderChannel needs at least one router address")
        self._given = tuple(dict.fromkeys(endpoints))
        self._learned: dict[str, None] = {}
        self._members: tuple[str, ...] = ()
        self._watching = WatchedRouter()
        self._leader: str | None = None
        self._watched: str | None = None
        # The first call goes where the table will be watched: one connection less.
        self._next = self._given.index(min(self._given, key=self._watching.rank))
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._users: Counter[grpc.aio.Channel] = Counter()
        """How many calls use a channel at the moment."""
        self._credentials = credentials
        self._security = security
        self._metadata = metadata
        self._presented: dict[str, Presented] = {}
        """By address: what a secured channel was made with."""
        self._options: dict[str, int | str] = {
            "grpc.max_send_message_length": message_bytes_max,
            "grpc.max_receive_message_length": message_bytes_max,
            "grpc.keepalive_time_ms": keepalive_interval_s * 1000,
            # Answers are small: to measure what the line holds takes a ping for each of them.
            "grpc.http2.bdp_probe": 0,
            **({} if security is None else security.options),
        }
        self._shakes_hands = credentials is not None or security is not None
        if self._shakes_hands:  # for so long gRPC goes on with an attempt to connect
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
        """End all connections; calls under way fail."""
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            await channel.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """All router addresses known: the given ones, then the learned ones."""
        return self._given + tuple(
            address for address in self._learned if address not in self._given
        )

    @property
    def leader(self) -> str | None:
        """Address of the router that last answered for the leader: by all that is known the leader
        itself, or a router that passes on what this client asks.
        """
        return self._leader

    @property
    def watched(self) -> str | None:
        """Address of the router at which the latest stream was opened."""
        return self._watched

    def learn(self, addresses: Iterable[str]) -> None:
        """Remember the addresses of all routers, as an answer named them; the oldest ones make
        room.
        """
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
            method: takes a channel, returns the stub's method: `lambda channel:
                RouterAdminStub(channel).Apply`.
            request: the message.
            timeout_s: deadline of the whole, redirections and repetitions included.
            repeatable: the call is idempotent, so an unknown outcome is tried again too.

        Raises:
            ControlError: what the router refused, or `UnreachableError`, `NotLeaderError` (nobody
                leads), `DeadlineError`, `UnknownOutcomeError`.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        connect_s = max(timeout_s / 2, CONNECT_TIMEOUT_S)
        answer_s = max(timeout_s / 2, 0.25) if repeatable else timeout_s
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
                if not isinstance(error, _PASSING) or not (error.retry_safe or repeatable):
                    raise
                wait_s = route.after(error)
                if loop.time() + wait_s >= deadline:
                    raise
                await asyncio.sleep(wait_s)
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
        """Call `method` on one router, whichever role it has: `endpoint`, else the first
        that answers.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        candidates = [endpoint] if endpoint is not None else self._in_turn()
        last: ControlError | None = None
        for place, address in enumerate(candidates):
            # Each gets its share of what is left, so a router that hangs does not take it all.
            now = loop.time()
            share_s = (deadline - now) / (len(candidates) - place)
            try:
                return await self._attempt(address, method, request, now + share_s)
            except (DeadlineError, NotReadyError, UnreachableError) as error:
                last = error
        raise last or DeadlineError(f"no router answered within {timeout_s} s", retry_safe=True)

    async def stream_any(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        *,
        silence_s: float,
        movable: bool = False,
    ) -> AsyncGenerator[Response, None]:
        """Read a server stream from the router that this client prefers (`watched_router`), or
        from another one after a stream that ended there.

        Ends when the server ends it.

        Args:
            method: takes a channel, returns the stub's method.
            request: the message that opens the stream.
            silence_s: a stream without a message for this long is taken for dead.
            movable: end also when the preferred router is there (again), or this process has a new
                certificate; open another stream then.

        Raises:
            ControlError: the stream broke; open another one.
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
            raise DeadlineError(f"{address}: silent for {silence_s} s", retry_safe=True) from None
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error, address) from error
        finally:
            if not moves:
                self._watching.avoid(address, now())

    def _is_outdated(self, address: str, channel: grpc.aio.Channel) -> bool:
        """Tell whether a channel has an older certificate than calls would have now."""
        security = self._security
        return security is not None and (
            self._channels.get(address) is not channel
            or self._presented.get(address) != security.newest()
        )

    async def _can_move(self, watched: str) -> bool:
        """Tell whether a watch belongs at another router, and that one answers."""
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
        """Ask one router; it has so long to connect, then so long to answer."""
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
        """Give the channel to a router for one call; the last call that finds it broken closes it.

        As long as it exists gRPC tries to connect once a second, whether anybody calls or not.
        """
        channel = await self._channel(address)
        self._users[channel] += 1
        try:
            yield channel
        finally:
            self._users[channel] -= 1
            if not self._users[channel]:
                del self._users[channel]
                if self._channels.get(address) is not channel:  # one with a newer certificate is
                    await channel.close()
                elif channel.get_state() in _BROKEN:
                    del self._channels[address]
                    await channel.close()

    async def _connect(self, channel: grpc.aio.Channel, address: str, timeout_s: float) -> None:
        """Bring `channel` to READY, so that a failure here proves that nothing was sent."""
        if channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY:
            return
        if self._shakes_hands:
            await self._shake_hands(channel, address, timeout_s)
        else:
            await _settled(channel, min(timeout_s, CONNECT_TIMEOUT_S))
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return
        if self._leader == address:
            self._leader = None
        said = f"router {address} cannot be reached; routers known: {', '.join(self.endpoints)}"
        if self._security is not None:  # gRPC does not tell a failed handshake from a closed port
            said += "; if it runs, compare its authorities and its clock with those here"
        raise UnreachableError(said)

    async def _shake_hands(self, channel: grpc.aio.Channel, address: str, timeout_s: float) -> None:
        """Give a router time to shake hands, if its host is there at all."""
        knock_s = min(timeout_s, UNANSWERED_S / 2)
        if await _settled(channel, knock_s) or timeout_s <= knock_s:
            return
        async with knocking(address) as answers:
            settled = await _settled(channel, min(timeout_s, UNANSWERED_S) - knock_s)
            answered = answers()
        if answered:
            await _settled(channel, timeout_s - UNANSWERED_S)
        elif not settled and self._channels.get(address) is channel:
            del self._channels[address]  # the next call begins anew, in case it comes back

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
        """Leave a channel that has an older certificate; its last call closes it."""
        if self._presented.get(address) == security.newest():
            return
        old = self._channels.pop(address, None)
        if old is not None and not self._users[old]:
            await old.close()

    def _rotate(self) -> str:
        """Return the next of all known addresses."""
        endpoints = self.endpoints
        self._next = (self._next + 1) % len(endpoints)
        return endpoints[self._next - 1]

    def _in_turn(self) -> list[str]:
        """Return all addresses, the leader's first."""
        return list(dict.fromkeys([*([self._leader] if self._leader else []), *self.endpoints]))

    def _redirect(self, error: ControlError, asked: str) -> str | None:
        """Take in what `error` says about the cluster; return where to go next, if it says so."""
        if self._leader == asked:
            self._leader = None
        if not isinstance(error, NotLeaderError):
            return None
        self.learn(dict.fromkeys((*error.member_addresses, error.leader_address)))
        target = error.leader_address
        return target if target and target != asked else None


def _interceptors() -> Sequence[grpc.aio.ClientInterceptor] | None:
    """Return what carries the trace context, in a process in which somebody traces."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    from conveyor_grpc.client_tracing import (  # noqa: PLC0415
        nobody_traces,
        trace_client_interceptors,
    )

    return None if nobody_traces() else trace_client_interceptors()


class _Route:
    """Where one call goes next, and after which pause."""

    def __init__(self, channel: LeaderChannel, address: str) -> None:
        self._channel = channel
        self._hops = 0
        self._failures = 0
        self._pause_s = PAUSE_MIN_S
        self.address = address

    def after(self, error: ControlError) -> float:
        """Take in a passing failure: set the next address, return the pause before it."""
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
        # The routers are busy, or elect: others who wait do not come back in the same moment.
        pause_s, self._pause_s = self._pause_s, min(self._pause_s * 2, PAUSE_MAX_S)
        return pause_s * random.uniform(0.5, 1.5)


_PASSING = (
    BusyError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)
_BROKEN = (grpc.ChannelConnectivity.TRANSIENT_FAILURE, grpc.ChannelConnectivity.SHUTDOWN)


async def _settled(channel: grpc.aio.Channel, timeout_s: float) -> bool:
    """Wait until a channel stands or cannot; return whether it does, or cannot, in time."""
    settled = (grpc.ChannelConnectivity.READY, *_BROKEN)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while (state := channel.get_state(try_to_connect=True)) not in settled:
                await channel.wait_for_state_change(state)
    return channel.get_state() in settled  # perhaps while this process had no time to look
