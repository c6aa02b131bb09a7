"""Outgoing links to other sidecars: one lane stream per peer, opened by the producer.

The engine decides which links exist and when to retry a broken one. Here a link is a single
attempt: connect, post `LinkUp`, carry bundles in both directions, and post `LinkDown` once at the
end. `LinkDown.gone` means that the peer's port refuses connections, so the engine need not wait for
the stream to resume.

A peer is first contacted over gRPC and asked whether it supports the stream transport. The engine
does not know which transport carries a link. After a fallback to gRPC the stream transport is
retried periodically; when it works, the link is closed and reopened on it.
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
    """Opens the links that the engine requests and sends on them.

    Args:
        pool: The channels to peers.
        post: Receives events.
        streams: The limits of the stream transport, or None to use only gRPC.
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
        """Start connecting; `LinkUp` or `LinkDown` follows."""
        stream = GrpcLink(effect.link)
        task = asyncio.create_task(self._run(effect, stream), name=f"link {effect.link}")
        self._links[effect.link] = (stream, task)

    def send(self, link: str, message: LaneMessage) -> bool:
        """Queue a bundle. Return False if the link is not one of this router's."""
        entry = self._links.get(link)
        if entry is not None:
            entry[0].send(message)
        return entry is not None

    def close_link(self, link: str) -> bool:
        """Close a link without an event. Return False if it is not one of this router's."""
        entry = self._links.pop(link, None)
        if entry is None:
            return False
        stream, task = entry
        stream.finish()  # Queued bundles get a moment to be sent.
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)
        asyncio.get_running_loop().call_later(_FINISH_S, task.cancel)
        return True

    async def close(self) -> None:
        """Close all links without posting events."""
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
        """Return the metrics of outgoing links by name."""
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
        # A link that the engine closed is no longer in `_links` and gets no event.
        if self._links.pop(effect.link, None) is not None:
            self._post(LinkDown(effect.link, gone, reason))

    async def _attempt(self, effect: OpenLink, stream: GrpcLink) -> tuple[bool, str]:
        """Run a link until it ends. Return whether the peer is gone, and the reason."""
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
            return False, "the connection was closed"  # The call had not started yet.
        except ProtocolError as error:
            logger.warning("link %s to %s: %s", effect.link, effect.endpoint, error)
            return False, str(error)
        except grpc.aio.AioRpcError as error:
            reason = f"{error.code().name}: {error.details()}"
            if error.code() is grpc.StatusCode.UNAUTHENTICATED:
                logger.warning("link %s to %s: %s", effect.link, effect.endpoint, reason)
            return await _is_refused(effect.endpoint), reason
        except (asyncio.InvalidStateError, grpc.aio.UsageError) as error:
            # grpc.aio raises these for a write to a stream that has just ended.
            return await _is_refused(effect.endpoint), f"the stream has ended: {error}"
        finally:
            call.cancel()
            returning.cancel()
            await asyncio.wait((returning,))

    async def _return(self, endpoint: str, channel: grpc.aio.Channel, stream: GrpcLink) -> None:
        """End a link that fell back to gRPC as soon as the stream transport works again."""
        while rest_s := self.streams.rest_s(endpoint):
            await asyncio.sleep(rest_s)
            probe = StreamLink(stream.link, lambda _: None)
            found = await self.streams.dial(endpoint, channel, probe.receive)
            if found is not None:
                found.finish()
                self._returns_total += 1
                logger.warning(
                    "the stream transport to %s works again; switching back from gRPC", endpoint
                )
                stream.give_up("switching back to the stream transport")

    async def _ride(
        self, effect: OpenLink, lanes: StreamLink, stream: MessageStream
    ) -> tuple[bool, str]:
        """Run a link over the stream transport until it ends."""
        entry = self._links.get(effect.link)
        if entry is None:  # The engine closed it in the meantime.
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
        """Wait until the channel is ready, or return whether the peer is gone and why."""
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                state = channel.get_state(try_to_connect=True)
                while state is not grpc.ChannelConnectivity.READY:
                    failed = state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
                    if failed and await _is_refused(endpoint):
                        return True, f"cannot connect to {endpoint}: connection refused"
                    await channel.wait_for_state_change(state)
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            return False, f"cannot connect to {endpoint}: timed out after {_CONNECT_TIMEOUT_S} s"
        return None


async def _greet(channel: grpc.aio.Channel) -> Iterable[str]:
    """Ask a peer which transports it supports."""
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
    """Return whether the port refuses connections, which proves the process is gone."""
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
