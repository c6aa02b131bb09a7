"""Whether a connection takes the stream carrier, and how it falls back to gRPC.

Both kinds of other side (sidecars, and services that were written with our SDK) say over gRPC where
they take streams. Here such an offer is asked for and taken up. What goes wrong costs nothing but
speed: gRPC is used instead, which is logged and counted, and the stream is left alone for a while
when it could not be opened, or broke again and again. The while doubles each time that follows soon
after the last.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from weakref import WeakKeyDictionary

import grpc
import grpc.aio

from conveyor_sdk.carrier import MessageStream, Offer, StreamLimits, StreamRefused, connect
from conveyor_sdk.carrier.stream import LET_GO, Receive
from conveyor_sidecar.routing.token_channel import no_token

logger = logging.getLogger(__name__)

AVOIDED_S, AVOIDED_MAX_S = 60.0, 900.0
"""How long a stream that does not work is left alone: the first time, and at most."""
_BREAKS_MAX = 3

Secure = Callable[[str], tuple[ssl.SSLContext, str] | None]


def in_the_clear(_: str) -> None:
    """Secure no stream."""


Ask = Callable[[grpc.aio.Channel], Awaitable[Iterable[str]]]
"""Asks the other side over gRPC for its offers."""


@dataclass(frozen=True, slots=True)
class _Cooldown:
    """A time in which a stream is left alone."""

    until: float
    length_s: float


class StreamDialer:
    """Opens streams to those that offer one.

    Args:
        purpose: What the connections are for.
        ask: How to ask for an offer.
        limits: Bounds of each connection; None: everything goes over gRPC.
        secure: Says how a stream to an endpoint is secured, and the name that the other side has to
            prove; None: it is in the clear.
        token: Returns what a stream to an endpoint presents; empty: nothing.
        hosts: Returns the only addresses at which an endpoint may be connected to; None: its host.
        avoided_s: See `AVOIDED_S`.

    Attributes:
        fallbacks_total: How often gRPC had to take over.
    """

    def __init__(
        self,
        purpose: str,
        ask: Ask,
        *,
        limits: StreamLimits | None,
        secure: Secure = in_the_clear,
        token: Callable[[str], str] = no_token,
        hosts: Callable[[str], Sequence[str] | None] = lambda _: None,
        avoided_s: float = AVOIDED_S,
    ) -> None:
        self._purpose = purpose
        self._ask = ask
        self._limits = limits
        self._secure = secure
        self._token = token
        self._hosts = hosts
        self._avoided_s = avoided_s
        self._taken: WeakKeyDictionary[MessageStream, tuple[str, Offer]] = WeakKeyDictionary()
        self._breaks: dict[str, list[float]] = {}
        self._rests: dict[str, _Cooldown] = {}
        self.fallbacks_total = 0

    async def dial(
        self, endpoint: str, channel: grpc.aio.Channel, receive: Receive, session: str = ""
    ) -> MessageStream | None:
        """Return a stream to the process at `endpoint`, or None if gRPC is to be used.

        Args:
            endpoint: Address of its gRPC server.
            channel: Connected to it.
            receive: Takes what comes on the stream.
            session: The name under which this side goes on after a break, if it does.
        """
        if self._limits is None or self.rest_s(endpoint) or self._hosts(endpoint) == ():
            return None
        try:
            offers = [Offer.parse(text) for text in await self._ask(channel)]
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                logger.info("%s does not say its carriers: %s", endpoint, error.details())
            return None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            return None  # the channel was closed under the question
        offer = next((offer for offer in offers if offer is not None), None)
        if offer is None:
            return None
        try:
            stream = await self._connect(endpoint, offer, receive, session)
        except (OSError, StreamRefused, ValueError, OverflowError) as error:
            self._fall_back(endpoint, f"{offer.place} cannot be used: {error or 'no answer'}")
            return None
        logger.info("%s is reached over the stream carrier, at %s", endpoint, offer.place)
        return stream

    async def again(
        self, former: MessageStream, receive: Receive, session: str
    ) -> MessageStream | None:
        """Return another stream to the very process that a former one led to; None: it is gone."""
        try:
            return await self._connect(*self._taken[former], receive, session)
        except (OSError, StreamRefused):
            return None

    async def _connect(
        self, endpoint: str, offer: Offer, receive: Receive, session: str
    ) -> MessageStream:
        hosts = self._hosts(endpoint)
        if hosts is None:
            hosts = [endpoint.rpartition(":")[0].strip("[]")]
        elif offer.place.startswith("unix:"):  # another machine has no say in this one's sockets
            hosts = [host for host in hosts if ipaddress.ip_address(host).is_loopback]
        if not hosts:
            raise StreamRefused("it is not where the service is")
        for host in hosts[:-1]:
            with suppress(OSError):
                return await self._connect_at(host, endpoint, offer, receive, session)
        return await self._connect_at(hosts[-1], endpoint, offer, receive, session)

    async def _connect_at(
        self, host: str, endpoint: str, offer: Offer, receive: Receive, session: str
    ) -> MessageStream:
        tls, name = self._secure(endpoint) or (None, None)
        stream = await connect(
            offer,
            host,
            self._purpose,
            receive,
            session=session,
            limits=self._limits,
            tls=tls,
            server_name=name,
            token=self._token(endpoint),
        )
        self._taken[stream] = endpoint, offer
        return stream

    def rest_s(self, endpoint: str) -> float:
        """Return for how long a stream is still left alone; 0: it is not."""
        rest = self._rests.get(endpoint)
        return 0.0 if rest is None else max(0.0, rest.until - time.monotonic())

    def broke(self, endpoint: str, reason: str) -> None:
        """Note that a stream has ended which this side still needed."""
        if reason == LET_GO:
            return
        now = time.monotonic()
        recent = [at for at in self._breaks.get(endpoint, ()) if now - at < self._avoided_s]
        self._breaks[endpoint] = [*recent, now]
        if len(recent) + 1 >= _BREAKS_MAX:
            self._fall_back(endpoint, f"it broke {_BREAKS_MAX} times: {reason}")

    def _fall_back(self, endpoint: str, reason: str) -> None:
        self.fallbacks_total += 1
        self._breaks.pop(endpoint, None)
        now = time.monotonic()
        # One that ended long ago says nothing of the present.
        recent = {k: rest for k, rest in self._rests.items() if now < rest.until + rest.length_s}
        length_s = self._avoided_s
        if endpoint in recent:
            length_s = min(2 * recent[endpoint].length_s, max(AVOIDED_MAX_S, self._avoided_s))
        self._rests = {**recent, endpoint: _Cooldown(now + length_s, length_s)}
        logger.warning(
            "the stream carrier to %s is left alone for %g s, gRPC is used: %s",
            endpoint,
            length_s,
            reason,
        )
