"""A lane stream between two sidecars over gRPC; the code shared by both ends.

A stream has an independent reader and writer. `carry` runs both until either ends and returns the
reason. The writer takes bundles from a bounded queue, and the reader posts each bundle to the pump.
Bundles for a peer on this host bypass the queue and the writer as long as the peer keeps up. With
tracing enabled, the arrival of a frame gets its own span, which is the parent of the frame's local
processing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace

from opentelemetry.trace import SpanKind

from conveyor_sdk.carrier import Frame
from conveyor_sdk.carrier.framing import Received
from conveyor_sidecar.core.events import Event, LaneMessageReceived
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.http2.client import Http2Call
from conveyor_sidecar.routing.peers.link_queue import LinkQueue
from conveyor_sidecar.tracing import batch_span, traceparent_of

LANES_SERVICE = "conveyor.service.v1.DataPlane"
LANES_METHOD = f"/{LANES_SERVICE}/Lanes"
GREET_METHOD = f"/{LANES_SERVICE}/Greet"

Post = Callable[[Event], None]
ReadAll = Callable[[Callable[[bytes], None]], Coroutine[None, None, None]]
"""Passes each message of a stream to a callback until the stream ends."""
Write = Callable[[bytes], Awaitable[None]]
DoneWriting = Callable[[], Awaitable[None]]


class GrpcLink:
    """The sending side of a link, whichever sidecar opened it."""

    def __init__(self, link: str) -> None:
        self.link = link
        self.queue = LinkQueue()
        self.direct: Http2Call | None = None
        self._over = asyncio.Event()
        self._finishing = False
        self._reason = ""

    def send(self, message: LaneMessage) -> None:
        """Queue a bundle. Abort the link if the queue is full."""
        data = lane_codec.encode(message)
        direct = self.direct
        if direct is not None and direct.writable and direct.drained and self.queue.idle:
            direct.send(data)
            return
        if not self.queue.put(data, alone=lane_codec.stands_alone(message)):
            self.give_up("the peer has stopped reading")

    def finish(self) -> None:
        """Send the queued bundles and then end the stream.

        Further messages from the peer are ignored.
        """
        self._finishing = True
        self.queue.close()

    def give_up(self, reason: str) -> None:
        """Abort the stream immediately, discarding queued bundles."""
        self._reason = self._reason or reason
        self._over.set()

    async def carry(
        self, read_all: ReadAll, write: Write, post: Post, done_writing: DoneWriting | None = None
    ) -> str:
        """Carry bundles in both directions until one side ends, and return the reason.

        With `done_writing`, which half-closes the stream, a finished stream waits for the peer to
        end it too. Cancelling it immediately would discard data in transit.

        Raises:
            ProtocolError: The peer sent a malformed bundle.
            grpc.aio.AioRpcError: The stream failed.
        """
        tasks = (
            asyncio.create_task(read_all(lambda data: self._receive(data, post))),
            asyncio.create_task(self._write_all(write, done_writing)),
            asyncio.create_task(self._over.wait()),
        )
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if task.cancelled():  # A read is cancelled when its channel is closed.
                    return "the connection was closed"
                task.result()
            return self._reason or ("closed by this side" if tasks[1] in done else "closed by peer")
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            for task in tasks:
                if not task.cancelled():
                    task.exception()  # Discard further errors from the same broken stream.

    def _receive(self, data: bytes, post: Post) -> None:
        event = arrived(self.link, data)
        if not self._finishing:
            post(event)

    async def _write_all(self, write: Write, done_writing: DoneWriting | None) -> None:
        while (bundle := await self.queue.take()) is not None:
            await write(bundle)
        if done_writing is not None:
            await done_writing()
            await self._over.wait()


def arrived(link: str, data: Received) -> LaneMessageReceived:
    """Decode a bundle into the engine's event.

    Raises:
        ProtocolError: The data is not a valid bundle.
    """
    message = lane_codec.decode(data)
    if message.data and message.data[0].traceparent:
        message.data = [received(frame) for frame in message.data]
    return LaneMessageReceived(link, message)


def received(frame: Frame) -> Frame:
    """Record a span for a frame's arrival, and return the frame with that context."""
    origin = frame.origins[0] if frame.origins else None
    facts = {"conveyor.lane": frame.lane, "conveyor.records": frame.rows}
    named = {"conveyor.pipeline": origin.pipeline} if origin else {}
    with batch_span(
        "conveyor.receive", frame.traceparent, SpanKind.CONSUMER, {**facts, **named}
    ) as span:
        return replace(frame, traceparent=traceparent_of(span) or frame.traceparent)
