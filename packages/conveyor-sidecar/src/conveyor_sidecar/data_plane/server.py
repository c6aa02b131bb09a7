"""The data plane's servers: lanes on both transports, health, reflection and others.

`DataPlane.Lanes` has a raw handler that receives and sends serialized messages, so that only
`lane_codec` decides what to decode. Each stream is one link, named with a prefix that the engine
never uses. The engine learns of a link from its first bundle, a hello.

The stream transport listens on its own address, which peers learn from `DataPlane.Greet`: a free
port, or a Unix socket for loopback. It cannot share gRPC's port, because grpcio does not share its
listening socket and a proxy in front of it would copy all gRPC traffic. `GRPC_PORT` remains the
only address to configure; if no other port is reachable, lanes use gRPC.

Invariants:

- The address is bound exclusively (`so_reuseport` is off), so a second sidecar on the same port
  fails to start.
- HTTP/2 windows are larger than any credit window, so that credit limits the flow.
- One limit covers the links of both transports. An excess link is rejected as busy before it is
  read, without affecting the others.
- With a local token, plaintext clients on this machine must present it on both transports.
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

if TYPE_CHECKING:  # A plaintext sidecar does not need to import cryptography.
    from conveyor_grpc.identity.credentials import Credentials
    from conveyor_sidecar.routing.peers.security import PeerSecurity

logger = logging.getLogger(__name__)

T = TypeVar("T")

_LINK_PREFIX = "from-peer-"


class DataPlaneOptions(ServerOptions):
    """The standard server options, with HTTP/2 windows larger than any credit window."""

    def arguments(self) -> list[tuple[str, int]]:
        """Return the gRPC channel arguments."""
        return [
            *ServerOptions.arguments(self),
            ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
        ]


def _callers(credentials: Credentials) -> Sequence[grpc.aio.ServerInterceptor]:
    """Require a certificate from remote clients; local processes have none."""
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
        """Serve another gRPC service on this port. Call this before `start`."""
        add(servicer, self._server.open())
        self._server.offers([name])

    async def start(self) -> int:
        """Start serving and return the bound port.

        Raises:
            BindError: The address is in use or does not belong to this machine.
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
                logger.warning(
                    "cannot listen for the stream transport, so incoming lanes use gRPC only: %s",
                    error,
                )
        return int(port)

    def open(self) -> None:
        """Start accepting lanes, now that the engine exists."""
        self._accepting = True

    async def set_serving(self, serving: bool) -> None:
        """Set the health status, which shows whether the sidecar has a routing table."""
        await self._server.set_ready(serving)

    def send(self, link: str, message: LaneMessage) -> bool:
        """Queue a bundle. Return False if the link is not an open, accepted link."""
        stream = self._streams.get(link)
        if stream is not None:
            stream.send(message)
        return stream is not None

    def close_link(self, link: str) -> bool:
        """Close an accepted link without posting an event."""
        stream = self._streams.pop(link, None)
        if stream is not None:
            stream.finish()
        return stream is not None

    async def stop(self, grace_s: float) -> None:
        """Stop accepting links, close the open ones, and shut the server down."""
        for stream in self._streams.values():
            stream.finish()
        if self._listener is not None:
            await self._listener.close(within_s=grace_s)
        await self._server.stop(grace_s)

    def allow(self, streams_max: int) -> None:
        """Change the limit on incoming links. Existing links stay open."""
        self._streams_max = streams_max
        if self._listener is not None:
            self._listener.connections_max = streams_max

    @property
    def links(self) -> int:
        """The number of open links on both transports."""
        return len(self._streams)

    def statistics(self) -> dict[str, float]:
        """Return the metrics of incoming links by name."""
        streamed = sum(isinstance(stream, StreamLink) for stream in self._streams.values())
        return {"links_in": self.links, "links_in_streamed": streamed}

    async def _greet(
        self, hello: frame_pb2.Hello, context: grpc.aio.ServicerContext[Any, Any]
    ) -> frame_pb2.HelloAck:
        """Offer the stream transport's address, if the peer supports that transport."""
        refusal = self._refusal()
        if refusal is not None:
            await context.abort(*refusal)
        chosen = [str(self._offer)] if self._offer is not None and STREAM in hello.carriers else []
        return frame_pb2.HelloAck(protocol=lane_codec.PROTOCOL, carriers=chosen)

    def _meet(self, introduction: carrier_pb2.Introduction, stream: MessageStream) -> Receive:
        """Accept a peer's stream transport connection."""
        if self._offer is None or not self._offer.admits(introduction.ticket):
            raise StreamRefused("the ticket was issued by another process")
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
        """Return why new links are currently rejected, or None if they are accepted."""
        if not self._accepting:
            reason = "this sidecar is not registered yet; retry later"
            return grpc.StatusCode.UNAVAILABLE, reason
        if len(self._streams) >= self._streams_max:
            reason = f"this sidecar already has the maximum of {self._streams_max} lane streams"
            return grpc.StatusCode.RESOURCE_EXHAUSTED, reason
        return None

    def _over(self, link: str, reason: str) -> None:
        """Post `LinkDown` for a link that ended, unless the engine closed it."""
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
            logger.warning("rejected a lane stream from %s: %s", context.peer(), error)
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, reason[:1024])
        except (asyncio.InvalidStateError, grpc.aio.UsageError, grpc.RpcError) as error:
            reason = f"the stream broke: {error}"
        finally:
            self._over(link, reason)
