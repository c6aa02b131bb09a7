"""Links to other sidecars: one lane stream per peer, opened by the side that produces.

The engine decides which links exist and when a broken one is tried again; here a link is one
attempt: connect, say ``LinkUp``, carry bundles both ways, and say ``LinkDown`` once when it is
over. ``gone`` tells the engine that the peer's process is surely not there (its port refuses), so
that it need not wait for the stream to be resumed.

A peer is always reached over gRPC first, and asked there whether it takes the stream carrier; the
engine does not know which of the two carries a link. Where gRPC had to take over, the stream is
tried again after a while; when it works, the link ends, and its next life is on the stream.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from functools import partial

import grpc
import grpc.aio

from conveyor_sdk.carrier import MessageStream, StreamLimits
from conveyor_sdk.carrier.handshake import STREAM
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.wire import frame_pb2
from conveyor_sidecar.core.effects import OpenLink
from conveyor_sidecar.core.events import LinkDown, LinkUp
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.http2.client import Http2Call
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.peers.grpc_link import GREET_METHOD, LANES_METHOD, GrpcLink, Post
from conveyor_sidecar.routing.peers.stream_link import LANES_PURPOSE, StreamLink
from conveyor_sidecar.routing.stream_clients import chosen, read_all
from conveyor_sidecar.routing.stream_dialer import AVOIDED_S, Secure, StreamDialer, in_the_clear

logger = logging.getLogger(__name__)

_CONNECT_TIMEOUT_S = 2.0
_PROBE_TIMEOUT_S = 0.5
_FINISH_S = 1.0


class RemoteRouter:
    """Opens the links that the engine asks for, and sends on them.

    Args:
        pool: Channels to peers.
        post: Where events go.
        streams: Bounds of a stream, where a peer takes one; None: all links are over gRPC.
        secure: See `StreamDialer`.
        avoided_s: See `stream_dialer.AVOIDED_S`.
    """

    def __init__(
        self,
        pool: ClientPool,
        post: Post,
        *,
        streams: StreamLimits | None = None,
        secure: Secure = in_the_clear,
        avoided_s: float = AVOIDED_S,
    ) -> None:
        self._pool = pool
        self._post = post
        self.streams = StreamDialer(
            LANES_PURPOSE,
            _greet,
            limits=streams,
            secure=secure,
            token=pool.token,
            avoided_s=avoided_s,
        )
        self._returns_total = 0
        self._links: dict[str, tuple[GrpcLink | StreamLink, asyncio.Task[None]]] = {}
        self._ending: set[asyncio.Task[None]] = set()

    def open(self, effect: OpenLink) -> None:
        """Begin to connect; ``LinkUp`` or ``LinkDown`` follows."""
        stream = GrpcLink(effect.link)
        task = asyncio.create_task(self._run(effect, stream), name=f"link {effect.link}")
        self._links[effect.link] = (stream, task)

    def send(self, link: str, message: LaneMessage) -> bool:
        """Queue a bundle; False if this is not one of our links."""
        entry = self._links.get(link)
        if entry is not None:
            entry[0].send(message)
        return entry is not None

    def close_link(self, link: str) -> bool:
        """Let a link go without an event; False if it is not one of ours."""
        entry = self._links.pop(link, None)
        if entry is None:
            return False
        stream, task = entry
        stream.finish()  # what is queued may still leave; then, or soon, it ends
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)
        asyncio.get_running_loop().call_later(_FINISH_S, task.cancel)
        return True

    async def close(self) -> None:
        """End all links without events."""
        tasks = {task for _, task in self._links.values()} | self._ending
        self._links.clear()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    @property
    def links(self) -> int:
        """Links that are open or being opened."""
        return len(self._links)

    def statistics(self) -> dict[str, float]:
        """Links to peers, under the names of their metrics."""
        return {
            "links_out": self.links,
            "links_out_streamed": sum(
                isinstance(stream, StreamLink) for stream, _ in self._links.values()
            ),
            "links_out_fallbacks_total": self.streams.fallbacks_total,
            "links_out_returns_total": self._returns_total,
        }

    async def _run(self, effect: OpenLink, stream: GrpcLink) -> None:
        try:
            gone, reason = await self._attempt(effect, stream)
        except Exception as error:
            logger.exception("link %s to %s failed", effect.link, effect.endpoint)
            gone, reason = False, f"{type(error).__name__}: {error}"
        # A link that the engine has closed is gone from the table and says nothing.
        if self._links.pop(effect.link, None) is not None:
            self._post(LinkDown(effect.link, gone, reason))

    async def _attempt(self, effect: OpenLink, stream: GrpcLink) -> tuple[bool, str]:
        """One life of the link; returns whether the peer is gone, and why the link is over."""
        channel = self._pool.channel(effect.endpoint)
        refusal = await self._connect(channel, effect.endpoint)
        if refusal is not None:
            return refusal
        lanes = StreamLink(effect.link, self._post)
        lanes.stream = await self.streams.dial(effect.endpoint, channel, lanes.receive)
        if lanes.stream is not None:
            return await self._ride(effect, lanes, lanes.stream)
        call = self._pool.stream(effect.endpoint, LANES_METHOD)
        returning = asyncio.create_task(self._return(effect.endpoint, channel, stream))
        try:
            call = await chosen(call)
            stream.direct = call if isinstance(call, Http2Call) else None
            if effect.link in self._links:
                self._post(LinkUp(effect.link))
            reason = await stream.carry(
                partial(read_all, call), call.write, self._post, call.done_writing
            )
            return False, reason
        except asyncio.CancelledError:
            if cancellations():
                raise
            return False, "the connection was closed"  # before the call had begun
        except ProtocolError as error:
            logger.warning("link %s to %s: %s", effect.link, effect.endpoint, error)
            return False, str(error)
        except grpc.aio.AioRpcError as error:
            reason = f"{error.code().name}: {error.details()}"
            if error.code() is grpc.StatusCode.UNAUTHENTICATED:
                logger.warning("link %s to %s: %s", effect.link, effect.endpoint, reason)
            return await _is_refused(effect.endpoint), reason
        except (asyncio.InvalidStateError, grpc.aio.UsageError) as error:
            # What grpc.aio raises when a write meets a stream that has just ended.
            return await _is_refused(effect.endpoint), f"the stream has ended: {error}"
        finally:
            call.cancel()
            returning.cancel()
            await asyncio.wait((returning,))

    async def _return(self, endpoint: str, channel: grpc.aio.Channel, stream: GrpcLink) -> None:
        """End a link that is on gRPC for want of a stream as soon as there is one."""
        while rest_s := self.streams.rest_s(endpoint):
            await asyncio.sleep(rest_s)
            probe = StreamLink(stream.link, lambda _: None)
            found = await self.streams.dial(endpoint, channel, probe.receive)
            if found is not None:
                found.finish()
                self._returns_total += 1
                logger.warning("the stream carrier to %s works again, gRPC is left", endpoint)
                stream.give_up("the link goes back to the stream carrier")

    async def _ride(
        self, effect: OpenLink, lanes: StreamLink, stream: MessageStream
    ) -> tuple[bool, str]:
        """One life of a link over the stream carrier."""
        entry = self._links.get(effect.link)
        if entry is None:  # closed by the engine meanwhile
            stream.finish()
        else:
            self._links[effect.link] = (lanes, entry[1])
            self._post(LinkUp(effect.link))
        try:
            reason = await stream.closed()
        finally:
            stream.abort("closed by this side")
        gone = await _is_refused(effect.endpoint)
        if effect.link in self._links and not gone:
            self.streams.broke(effect.endpoint, reason)
        return gone, reason

    async def _connect(self, channel: grpc.aio.Channel, endpoint: str) -> tuple[bool, str] | None:
        """Bring the channel to READY; else say whether the peer is gone and why."""
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                state = channel.get_state(try_to_connect=True)
                while state is not grpc.ChannelConnectivity.READY:
                    failed = state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
                    if failed and await _is_refused(endpoint):
                        return True, f"nobody listens at {endpoint}"
                    await channel.wait_for_state_change(state)
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            return False, f"no connection to {endpoint} within {_CONNECT_TIMEOUT_S} s"
        return None


async def _greet(channel: grpc.aio.Channel) -> Iterable[str]:
    """Ask a peer for the carriers that it takes."""
    method: grpc.aio.UnaryUnaryMultiCallable[frame_pb2.Hello, frame_pb2.HelloAck] = (
        channel.unary_unary(
            GREET_METHOD,
            request_serializer=frame_pb2.Hello.SerializeToString,
            response_deserializer=frame_pb2.HelloAck.FromString,
        )
    )
    hello = frame_pb2.Hello(
        protocol=lane_codec.PROTOCOL, protocol_min=lane_codec.PROTOCOL, carriers=[STREAM]
    )
    return (await method(hello, timeout=_CONNECT_TIMEOUT_S)).carriers


async def _is_refused(endpoint: str) -> bool:
    """Whether the endpoint's port refuses connections: surely no process is there."""
    host, _, port = endpoint.rpartition(":")
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except ConnectionRefusedError:
        return True
    except (OSError, ValueError):
        return False
    writer.transport.abort()
    return False
