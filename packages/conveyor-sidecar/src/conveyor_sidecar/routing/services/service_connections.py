"""Streams to services that were written with our SDK: one connection per process, many calls on it.

When a service comes up, its process is asked by ``Describe`` whether it takes the stream carrier; a
service in another language leaves that field out and never sees more of this than the question.
While a line stands, calls and source streams go over it; without one they go over gRPC.

A connection that breaks says nothing of the process. So the same process is connected once more,
for the calls that it still has to answer and for no new ones. Only if it cannot be reached it is
gone, and they are lost.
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
"""Long enough for a throttled process, which would otherwise be called over gRPC for good."""
_AGAIN_S = 1.0
_HEARD_S = 1.0
"""The processes have so long to hear that this sidecar ends."""
_VAIN_MAX = 5
"""So many connections in a row may break without an answer before their calls have failed."""


class ServiceConnections:
    """The lines of this sidecar, by the endpoint of the process.

    Args:
        pool: Channels to services.
        limits: Bounds of a line, but for its silence; None: everything goes over gRPC.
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
        """The line to a process, or None: use gRPC."""
        return self._lines.get(endpoint)

    async def open(self, endpoint: str) -> None:
        """Open a line if the process takes one and there is none.

        One from before the process was connected anew may lead to nobody, even if it stands.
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
        if endpoint in self._lines:  # another service of the process was quicker
            stream.finish()
            return
        line.attach(stream)
        self._lines[endpoint] = line
        self._streams[endpoint] = stream
        stream.when_closed(lambda reason: self._over(endpoint, line, reason))

    def doubt(self, endpoint: str) -> None:
        """The connection beside the line broke: the process is gone, or ends what it has begun."""
        if endpoint in self._lines:
            self._doubted.add(endpoint)

    def end(self, endpoint: str) -> None:
        """The process is gone, whatever its connection looks like: so are the calls on its line."""
        stream = self._streams.get(endpoint)
        if stream is not None:
            self._dead.add(endpoint)
            stream.abort("another connection to the process broke")

    async def close(self) -> None:
        """End all lines, and have the processes cancel what they were asked for."""
        streams = list(self._streams.values())
        for stream in streams:
            stream.finish("the sidecar ends")
        if streams:
            heard = [asyncio.ensure_future(stream.closed()) for stream in streams]
            await asyncio.wait(heard, timeout=_HEARD_S)
            for stream in streams:
                stream.abort("the sidecar ends")
            await asyncio.wait(heard)
        await self._tasks.close()

    def statistics(self) -> dict[str, float]:
        """Under the names of their metrics."""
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
        """Have the calls of a line whose connection broke answered, if their process lives.

        If it does not, its other connections end as well, unless this one was left `alone`: then
        they lead to the next process.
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
        """Open a line that broke again, for as long as its process is there without one."""
        await asyncio.sleep(_AGAIN_S)
        if self._pool.connected(endpoint):
            self._dialer.broke(endpoint, reason)
        while endpoint not in self._lines and self._pool.connected(endpoint):
            await self.open(endpoint)
            await asyncio.sleep(_AGAIN_S)


async def _unused_before_closed(line: ServiceConnection, stream: MessageStream) -> bool:
    """Wait until a line has no calls any more; False if its connection has ended before."""
    unused = asyncio.create_task(line.unused.wait())
    closed = asyncio.create_task(stream.closed())
    try:
        await asyncio.wait({unused, closed}, return_when=asyncio.FIRST_COMPLETED)
        return line.unused.is_set()
    finally:
        unused.cancel()
        closed.cancel()


async def _describe(channel: grpc.aio.Channel) -> Iterable[str]:
    """Ask a process for the carriers that it takes."""
    return (await describe(channel)).carriers


async def describe(channel: grpc.aio.Channel) -> info_pb2.DescribeResponse:
    """Ask a process what it offers."""
    method: grpc.aio.UnaryUnaryMultiCallable[info_pb2.DescribeRequest, info_pb2.DescribeResponse]
    method = channel.unary_unary(
        DESCRIBE_METHOD,
        request_serializer=info_pb2.DescribeRequest.SerializeToString,
        response_deserializer=info_pb2.DescribeResponse.FromString,
    )
    return await method(info_pb2.DescribeRequest(), timeout=_DESCRIBE_TIMEOUT_S)
