"""The sidecar's own servers: lanes over both carriers, health, reflection, and what is added.

``DataPlane.Lanes`` is served by a raw handler: messages arrive and leave as the bytes that the wire
carries, and ``lane_codec`` alone decides what is opened. One stream is one link, named here with a
prefix that the engine never uses. The engine learns of a link by its first bundle, a hello.

The stream carrier has a place of its own, which peers learn from ``DataPlane.Greet``: any free port
or, on the loopback interface, a unix socket. grpcio does not share its listening socket, and to
look at the first bytes of every connection in front of it would copy all that gRPC carries.
GRPC_PORT stays the one address that has to be known; where only that one can be reached, lanes stay
on gRPC.

Rules kept here:

* The address is bound alone (``so_reuseport`` off): a second sidecar on the port is an error, not a
  lottery.
* HTTP/2's windows are wider than any credit, so that credit decides.
* Links are bounded, those of both carriers together; one more is refused as busy before anything is
  read from it, and the others do not notice.
* With a local token, who calls in the clear from this machine has to show it, on both carriers.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import ssl
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import grpc
import grpc.aio

from conveyor_grpc.errors import ListenError
from conveyor_grpc.server import Server, ServerOptions
from conveyor_sdk.carrier import (
    MessageStream,
    Offer,
    StreamLimits,
    StreamListener,
    StreamRefused,
    new_ticket,
)
from conveyor_sdk.carrier.handshake import STREAM
from conveyor_sdk.carrier.stream import Receive
from conveyor_sdk.process.local_token import is_beside
from conveyor_sdk.wire import carrier_pb2, frame_pb2
from conveyor_sidecar.core.events import LinkDown
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.data_plane.local_callers import LocalCallers
from conveyor_sidecar.errors import BindError, ProtocolError
from conveyor_sidecar.routing.client_pool import MESSAGE_BYTES_MAX, WINDOW_BYTES
from conveyor_sidecar.routing.peers.grpc_link import LANES_SERVICE, GrpcLink, Post
from conveyor_sidecar.routing.peers.stream_link import LANES_PURPOSE, StreamLink
from conveyor_sidecar.routing.stream_clients import each_message

if TYPE_CHECKING:  # who speaks in the clear needs no cryptography
    from conveyor_grpc.identity.credentials import Credentials
    from conveyor_sidecar.routing.peers.security import PeerSecurity

logger = logging.getLogger(__name__)

T = TypeVar("T")

_LINK_PREFIX = "from-peer-"


class DataPlaneOptions(ServerOptions):
    """A Conveyor server's options, and HTTP/2 windows wider than any credit."""

    def arguments(self) -> list[tuple[str, int]]:
        """Return the channel arguments of grpc."""
        return [
            *ServerOptions.arguments(self),
            ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
        ]


def _callers(credentials: Credentials) -> Sequence[grpc.aio.ServerInterceptor]:
    """Have other machines prove who calls; the processes here have no certificate."""
    from conveyor_grpc.identity.callers import CallerInterceptor  # noqa: PLC0415 - see above

    return [CallerInterceptor(credentials, loopback_is_open=True)]


class DataPlane:
    """Accepts lane streams and sends on them."""

    def __init__(
        self,
        post: Post,
        listen_address: str,
        *,
        further_hosts: Sequence[str] = (),
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        streams_max: int = 1_024,
        keepalive_interval_s: int = 30,
        streams: StreamLimits | None = None,
        tls: ssl.SSLContext | None = None,
        security: PeerSecurity | None = None,
        token: str = "",
    ) -> None:
        self._post = post
        self._streams_max = streams_max
        self._accepting = False
        self._streams: dict[str, GrpcLink | StreamLink] = {}
        self._offer: Offer | None = None
        self._listener: StreamListener | None = None
        self._security = security
        credentials = None if security is None else security.credentials
        tls = tls if security is None else security.listening
        if streams is not None:
            self._listener = StreamListener(
                LANES_PURPOSE, self._meet, limits=streams, connections_max=streams_max, tls=tls
            )
        self._numbers = itertools.count(1)
        open_network = security is None and not is_beside(listen_address)
        self._local = LocalCallers(token, network_is_open=open_network) if token else None
        self._server = Server(
            listen_address,
            DataPlaneOptions(
                message_bytes_max=message_bytes_max,
                keepalive_interval_s=keepalive_interval_s,
                credentials=None if credentials is None else credentials.server(),
                loopback_in_the_clear=True,
            ),
            further_hosts=further_hosts,
            extra_interceptors=[
                *(() if self._local is None else (self._local,)),
                *(() if credentials is None else _callers(credentials)),
            ],
        )
        handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            "Lanes": grpc.stream_stream_rpc_method_handler(self._lanes),
            "Greet": grpc.unary_unary_rpc_method_handler(
                self._greet,
                request_deserializer=frame_pb2.Hello.FromString,
                response_serializer=frame_pb2.HelloAck.SerializeToString,
            ),
        }
        self._server.open().add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(LANES_SERVICE, handlers),)
        )
        self._server.offers([LANES_SERVICE])

    def add(self, name: str, servicer: T, add: Callable[[T, grpc.aio.Server], None]) -> None:
        """Offer another service on this port; before `start`."""
        add(servicer, self._server.open())
        self._server.offers([name])

    async def start(self) -> int:
        """Bind and serve; returns the port (the given one, unless it was 0).

        Raises:
            BindError: the address is taken or not ours.
        """
        try:
            await self._server.start()
        except ListenError as error:
            raise BindError(f"the data plane cannot start: {error}; set GRPC_PORT") from error
        host, _, port = self._server.address.rpartition(":")
        if self._listener is not None:
            try:
                place = await self._listener.listen_beside(host.strip("[]"))
                self._offer = Offer(place, new_ticket())
            except OSError as error:
                logger.warning("lanes come over gRPC only: no port for the stream: %s", error)
        return int(port)

    def open(self) -> None:
        """From now on lanes are accepted: there is somebody to take them."""
        self._accepting = True

    async def set_serving(self, serving: bool) -> None:
        """What health checks answer for the data plane: whether it has a table."""
        await self._server.set_ready(serving)

    def send(self, link: str, message: LaneMessage) -> bool:
        """Queue a bundle; False if the link is not (or no longer) one that was accepted here."""
        stream = self._streams.get(link)
        if stream is not None:
            stream.send(message)
        return stream is not None

    def close_link(self, link: str) -> bool:
        """Let an accepted link go without an event."""
        stream = self._streams.pop(link, None)
        if stream is not None:
            stream.finish()
        return stream is not None

    async def stop(self, grace_s: float) -> None:
        """Accept nothing more, end the streams, and stop."""
        for stream in self._streams.values():
            stream.finish()
        if self._listener is not None:
            await self._listener.close(within_s=grace_s)
        await self._server.stop(grace_s)

    def allow(self, streams_max: int) -> None:
        """Let so many other sidecars send here from now on; those that do already may stay."""
        self._streams_max = streams_max
        if self._listener is not None:
            self._listener.connections_max = streams_max

    @property
    def links(self) -> int:
        """Links that are open, over both carriers."""
        return len(self._streams)

    def statistics(self) -> dict[str, float]:
        """Links that peers have opened, under the names of their metrics."""
        streamed = sum(isinstance(stream, StreamLink) for stream in self._streams.values())
        return {"links_in": self.links, "links_in_streamed": streamed}

    async def _greet(
        self, hello: frame_pb2.Hello, context: grpc.aio.ServicerContext[Any, Any]
    ) -> frame_pb2.HelloAck:
        """Say where the carriers are that a peer speaks."""
        refusal = self._refusal()
        if refusal is not None:
            await context.abort(*refusal)
        chosen = [str(self._offer)] if self._offer is not None and STREAM in hello.carriers else []
        return frame_pb2.HelloAck(protocol=lane_codec.PROTOCOL, carriers=chosen)

    def _meet(self, introduction: carrier_pb2.Introduction, stream: MessageStream) -> Receive:
        """A peer comes on a stream."""
        if self._offer is None or not self._offer.admits(introduction.ticket):
            raise StreamRefused("the ticket is another process's")
        refusal = self._refusal()
        if refusal is not None:
            raise StreamRefused(refusal[1])
        if self._security is not None:
            self._security.admit(stream)
        elif self._local is not None:
            self._local.admit(introduction)
        link = f"{_LINK_PREFIX}{next(self._numbers)}"
        lanes = self._streams[link] = StreamLink(link, self._post, stream)
        stream.when_closed(lambda reason: self._over(link, reason))
        return lanes.receive

    def _refusal(self) -> tuple[grpc.StatusCode, str] | None:
        """Why no further link is accepted at present, if so."""
        if not self._accepting:
            reason = "this sidecar is not registered yet; try again"
            return grpc.StatusCode.UNAVAILABLE, reason
        if len(self._streams) >= self._streams_max:
            reason = f"this sidecar has {self._streams_max} lane streams, which is its limit"
            return grpc.StatusCode.RESOURCE_EXHAUSTED, reason
        return None

    def _over(self, link: str, reason: str) -> None:
        """A link has ended; one that the engine has closed is gone already, and says nothing."""
        if self._streams.pop(link, None) is not None:
            self._post(LinkDown(link, gone=False, reason=reason))

    async def _lanes(
        self, requests: object, context: grpc.aio.ServicerContext[bytes, bytes]
    ) -> None:
        refusal = self._refusal()
        if refusal is not None:
            await context.abort(*refusal)
        link = f"{_LINK_PREFIX}{next(self._numbers)}"
        stream = self._streams[link] = GrpcLink(link)
        reason = "the stream was cancelled"
        try:
            reason = await stream.carry(
                partial(each_message, context.read), context.write, self._post
            )
        except ProtocolError as error:
            reason = str(error)
            logger.warning("a lane stream from %s is refused: %s", context.peer(), error)
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, reason[:1024])
        except (asyncio.InvalidStateError, grpc.aio.UsageError, grpc.RpcError) as error:
            reason = f"the stream broke: {error}"
        finally:
            self._over(link, reason)
