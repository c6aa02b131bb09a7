"""Stream transport connections ("lines") to SDK services, one per process.

When a service comes up, `Describe` reveals whether its process supports the stream transport. A
service in another language omits that field and is unaffected. Calls and source streams use the
line while it is open, and gRPC otherwise.

A broken connection does not mean that the process has died. The sidecar reconnects to the same
process to collect the responses to pending calls, and sends no new calls on that connection. Those
calls are lost only if the process is unreachable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace

import grpc
import grpc.aio

from conveyor_sdk.carrier import MessageStream, StreamLimits
from conveyor_sdk.carrier.exchange import SERVICES_PURPOSE, SERVICES_SILENCE_S
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.discovery.reflection import DESCRIBE_METHOD
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.services.service_connection import ServiceConnection
from conveyor_sidecar.routing.stream_dialer import StreamDialer

_DESCRIBE_TIMEOUT_S = 20.0
"""Long enough for a throttled process, which would otherwise stay on gRPC permanently."""
_AGAIN_S = 1.0
_HEARD_S = 1.0
"""How long the processes have to receive the notice that this sidecar is stopping."""
_VAIN_MAX = 5
"""Pending calls fail after this many consecutive connections break without a response."""


class ServiceConnections:
    """This sidecar's lines, by the endpoint of the process.

    Args:
        pool: The channels to services.
        limits: The limits of a line, except its silence timeout. None uses gRPC for everything.
    """

    def __init__(self, pool: ClientPool, limits: StreamLimits | None) -> None:
        self._pool = pool
        relaxed = limits and replace(limits, silence_s=SERVICES_SILENCE_S)
        self._dialer = StreamDialer(
            SERVICES_PURPOSE, _describe, limits=relaxed, token=pool.token, hosts=pool.plain_hosts
        )
        self._lines: dict[str, ServiceConnection] = {}
        self._streams: dict[str, MessageStream] = {}
        self._dead: set[str] = set()
        self._doubted: set[str] = set()
        self._tasks = OwnedTasks()

    def line(self, endpoint: str) -> ServiceConnection | None:
        """Return the line to a process, or None if gRPC must be used."""
        return self._lines.get(endpoint)

    async def open(self, endpoint: str) -> None:
        """Open a line if the process supports one and none is open.

        A line from before the gRPC channel reconnected is replaced, because it may lead to a dead
        process even though it is still open.
        """
        if endpoint in self._doubted:
            former = self._streams[endpoint]
            former.abort("another connection to the process broke")
            await former.closed()
        if endpoint in self._lines:
            return
        line = ServiceConnection()
        channel = self._pool.channel(endpoint)
        stream = await self._dialer.dial(endpoint, channel, line.receive, line.session)
        if stream is None:
            return
        if endpoint in self._lines:  # Another service of the process opened one first.
            stream.finish()
            return
        line.attach(stream)
        self._lines[endpoint] = line
        self._streams[endpoint] = stream
        stream.when_closed(lambda reason: self._over(endpoint, line, reason))

    def doubt(self, endpoint: str) -> None:
        """Note that the gRPC channel broke: the process has died or is shutting down."""
        if endpoint in self._lines:
            self._doubted.add(endpoint)

    def end(self, endpoint: str) -> None:
        """Fail the calls on a dead process's line, even if its connection is still open."""
        stream = self._streams.get(endpoint)
        if stream is not None:
            self._dead.add(endpoint)
            stream.abort("another connection to the process broke")

    async def close(self) -> None:
        """Close all lines, which makes the processes cancel their pending calls."""
        streams = list(self._streams.values())
        for stream in streams:
            stream.finish("the sidecar is stopping")
        if streams:
            heard = [asyncio.ensure_future(stream.closed()) for stream in streams]
            await asyncio.wait(heard, timeout=_HEARD_S)
            for stream in streams:
                stream.abort("the sidecar is stopping")
            await asyncio.wait(heard)
        await self._tasks.close()

    def statistics(self) -> dict[str, float]:
        """Return the metrics of lines by name."""
        return {
            "services_streamed": len(self._lines),
            "services_fallbacks_total": self._dialer.fallbacks_total,
        }

    def _over(self, endpoint: str, line: ServiceConnection, reason: str) -> None:
        del self._lines[endpoint]
        stream = self._streams.pop(endpoint)
        dead, doubted = endpoint in self._dead, endpoint in self._doubted
        self._dead.discard(endpoint)
        self._doubted.discard(endpoint)
        if dead or stream.dismissed or (stream.given_up and not doubted):
            line.over(reason, given_up=stream.given_up and not dead)
        else:
            line.interrupt(reason)
            work = self._finish(endpoint, line, stream, reason, alone=doubted)
            self._tasks.start(work, f"calls of {endpoint}")
        self._tasks.start(self._again(endpoint, reason), f"line to {endpoint}")

    async def _finish(
        self,
        endpoint: str,
        line: ServiceConnection,
        broken: MessageStream,
        reason: str,
        *,
        alone: bool,
    ) -> None:
        """Collect the responses to a broken line's pending calls, if the process is alive.

        If it is dead, its gRPC channel is closed too, unless `alone` is set: the channel has then
        already broken and now leads to the next process.
        """
        stream: MessageStream | None = broken
        vain = 0
        while stream is not None and stream.session and vain < _VAIN_MAX:
            stream = await self._dialer.again(stream, line.receive, line.session)
            if stream is None:
                break
            answers = line.answers
            line.resume(stream)
            try:
                if await _unused_before_closed(line, stream):
                    line.over(reason, given_up=True)
                    return
            finally:
                stream.finish()
            if stream.dismissed or stream.given_up:
                line.over(await stream.closed(), given_up=stream.given_up)
                return
            line.interrupt(reason)
            vain = 0 if line.answers > answers else vain + 1
        line.over(reason, given_up=vain == _VAIN_MAX)
        if not (alone or vain == _VAIN_MAX):
            await self._pool.discard(endpoint)

    async def _again(self, endpoint: str, reason: str) -> None:
        """Keep trying to reopen a broken line while its process is connected."""
        await asyncio.sleep(_AGAIN_S)
        if self._pool.connected(endpoint):
            self._dialer.broke(endpoint, reason)
        while endpoint not in self._lines and self._pool.connected(endpoint):
            await self.open(endpoint)
            await asyncio.sleep(_AGAIN_S)


async def _unused_before_closed(line: ServiceConnection, stream: MessageStream) -> bool:
    """Wait until a line has no pending calls. Return False if it closes first."""
    unused = asyncio.create_task(line.unused.wait())
    closed = asyncio.create_task(stream.closed())
    try:
        await asyncio.wait({unused, closed}, return_when=asyncio.FIRST_COMPLETED)
        return line.unused.is_set()
    finally:
        unused.cancel()
        closed.cancel()


async def _describe(channel: grpc.aio.Channel) -> Iterable[str]:
    """Ask a process which transports it supports."""
    return (await describe(channel)).carriers


async def describe(channel: grpc.aio.Channel) -> info_pb2.DescribeResponse:
    """Call `Describe` on a process."""
    method: grpc.aio.UnaryUnaryMultiCallable[info_pb2.DescribeRequest, info_pb2.DescribeResponse]
    method = channel.unary_unary(
        DESCRIBE_METHOD,
        request_serializer=info_pb2.DescribeRequest.SerializeToString,
        response_deserializer=info_pb2.DescribeResponse.FromString,
    )
    return await method(info_pb2.DescribeRequest(), timeout=_DESCRIBE_TIMEOUT_S)
