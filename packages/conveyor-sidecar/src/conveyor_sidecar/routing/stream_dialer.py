"""Opens stream transport connections, and falls back to gRPC if they fail.

Sidecars and SDK services advertise their stream transport address over gRPC. This module requests
that offer and connects to it. A failure costs only speed: gRPC is used instead, and the fallback is
logged and counted. A stream that cannot be opened, or that breaks repeatedly, is not retried during
a cooldown. The cooldown doubles if the next failure follows soon after it.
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
"""The first and the longest cooldown of a failing stream."""
_BREAKS_MAX = 3

Secure = Callable[[str], tuple[ssl.SSLContext, str] | None]


def in_the_clear(_: str) -> None:
    """Use plaintext for every stream."""


Ask = Callable[[grpc.aio.Channel], Awaitable[Iterable[str]]]
"""Requests the other side's transport offers over gRPC."""


@dataclass(frozen=True, slots=True)
class _Cooldown:
    """A period during which a stream is not retried."""

    until: float
    length_s: float


class StreamDialer:
    """Opens streams to endpoints that offer one.

    Args:
        purpose: The purpose that each connection announces.
        ask: Requests an endpoint's offers.
        limits: The limits of each connection, or None to use only gRPC.
        secure: Returns the TLS context and server name for an endpoint, or None for plaintext.
        token: Returns the token for an endpoint, or an empty string for none.
        hosts: Returns the only addresses at which an endpoint may be dialled, or None for the
            endpoint's own host.
        avoided_s: See `AVOIDED_S`.

    Attributes:
        fallbacks_total: The number of fallbacks to gRPC.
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
        """Return a stream to the process at `endpoint`, or None if gRPC must be used.

        Args:
            endpoint: The address of its gRPC server.
            channel: A connected channel to it.
            receive: Receives the stream's messages.
            session: The ID with which this side resumes after a disconnect, if it does.
        """
        if self._limits is None or self.rest_s(endpoint) or self._hosts(endpoint) == ():
            return None
        try:
            offers = [Offer.parse(text) for text in await self._ask(channel)]
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                logger.info(
                    "cannot ask %s which transports it supports: %s", endpoint, error.details()
                )
            return None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            return None  # The channel was closed during the request.
        offer = next((offer for offer in offers if offer is not None), None)
        if offer is None:
            return None
        try:
            stream = await self._connect(endpoint, offer, receive, session)
        except (OSError, StreamRefused, ValueError, OverflowError) as error:
            self._fall_back(endpoint, f"cannot use {offer.place}: {error or 'no response'}")
            return None
        logger.info("connected to %s over the stream transport, at %s", endpoint, offer.place)
        return stream

    async def again(
        self, former: MessageStream, receive: Receive, session: str
    ) -> MessageStream | None:
        """Reconnect to the same process as an earlier stream. Return None if it is gone."""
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
        elif offer.place.startswith("unix:"):  # A remote host must not select a local socket.
            hosts = [host for host in hosts if ipaddress.ip_address(host).is_loopback]
        if not hosts:
            raise StreamRefused("the offered address is not on the service's machine")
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
        """Return the remaining cooldown of an endpoint's stream, or 0 if there is none."""
        rest = self._rests.get(endpoint)
        return 0.0 if rest is None else max(0.0, rest.until - time.monotonic())

    def broke(self, endpoint: str, reason: str) -> None:
        """Note that a stream ended while this side still needed it."""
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
        # A cooldown that ended long ago does not lengthen the next one.
        recent = {k: rest for k, rest in self._rests.items() if now < rest.until + rest.length_s}
        length_s = self._avoided_s
        if endpoint in recent:
            length_s = min(2 * recent[endpoint].length_s, max(AVOIDED_MAX_S, self._avoided_s))
        self._rests = {**recent, endpoint: _Cooldown(now + length_s, length_s)}
        logger.warning(
            "the stream transport to %s is disabled for %g s; falling back to gRPC: %s",
            endpoint,
            length_s,
            reason,
        )
