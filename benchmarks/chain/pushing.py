"""The chain without sidecars: the source pushes to the transform, and that to the sink.

The services are the same processes that the sidecars use. They use Python gRPC in its fastest form:
one bidirectional stream per hop, with 16 frames in flight end to end. There is no retention, retry
or position. In the proxy variants, the next hop's address is the proxy's. The chain can also use
the stream transport (`tcp:PORT` instead of `HOST:PORT`), which shows the upper bound for Python.

If `services` is `sdk`, the processes decode and rebuild every record, as SDK services do.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence

import grpc
import grpc.aio
from frames import AllArrivals, Frames

from conveyor_sdk.carrier import (
    MessageStream,
    Offer,
    StreamListener,
    connect,
    encode_call,
    service_request,
)
from conveyor_sdk.wire import closed_pb2, record_pb2, sink_pb2

IN_FLIGHT = 16
PURPOSE = "bench/1"
PUSH = "/conveyor.bench.Chain/Push"
NEXT = "next-hop"
"""The metadata key that tells the transform where to send its output."""
NOWHERE = "-"
DONE = b"\x01"
OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
)

Send = Callable[[bytes], Awaitable[None]]


def transformed(request: bytes) -> bytes:
    """Apply the transform, and return a request for the sink."""
    asked = closed_pb2.ClosedRequest.FromString(request)
    if asked.call.config["services"] == "sdk":
        values = [record.payload for record in opened(request)]
        records = [record_pb2.Record(payload=value) for value in values]
        return sink_pb2.SinkRequest(call=asked.call, records=records).SerializeToString()
    return closed_pb2.ClosedRequest(call=asked.call, records=asked.records).SerializeToString()


def written(request: bytes, arrivals: AllArrivals) -> None:
    """Count a request's records in the sink."""
    asked = closed_pb2.ClosedRequest.FromString(request)
    if asked.call.config["services"] == "sdk":
        values = [record.payload for record in opened(request)]
        arrivals.of(asked.call.config).note(len(values), values[0])
        return
    first = record_pb2.Record.FromString(asked.records[0])
    arrivals.of(asked.call.config).note(len(asked.records), first.payload)


def opened(request: bytes) -> Sequence[record_pb2.Record]:
    """Return the records of a request."""
    return sink_pb2.SinkRequest.FromString(request).records


class PushServer:
    """Receives pushed frames in a transform or a sink, over both transports."""

    def __init__(self, arrivals: AllArrivals) -> None:
        self._arrivals = arrivals
        self._listener = StreamListener(PURPOSE, self._meet)
        self._tasks: set[asyncio.Task[None]] = set()

    async def listen(self, port: int) -> None:
        """Listen for the stream transport."""
        await self._listener.listen_tcp("127.0.0.1", port)

    async def push(self, requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext) -> None:
        """Serve one gRPC stream, acknowledging each frame once the sink has it."""
        following = dict(context.invocation_metadata())[NEXT]
        if following == NOWHERE:
            while isinstance(request := await context.read(), bytes):
                written(request, self._arrivals)
                await context.write(DONE)
            return
        async with grpc.aio.insecure_channel(following, options=OPTIONS) as channel:
            onward = channel.stream_stream(PUSH)(metadata=((NEXT, NOWHERE),))
            answers = asyncio.create_task(self._relay(onward, context))
            while isinstance(request := await context.read(), bytes):
                await onward.write(transformed(request))
            await onward.done_writing()
            await answers

    async def _relay(
        self, onward: grpc.aio.StreamStreamCall, context: grpc.aio.ServicerContext
    ) -> None:
        while isinstance(answer := await onward.read(), bytes):
            await context.write(answer)

    def _meet(self, introduction, stream: MessageStream) -> Callable[[bytes], None]:
        """Serve one stream. Its ticket is the address of the next hop."""
        following = introduction.ticket
        if following == NOWHERE:

            def write(message: bytes) -> None:
                written(bytes(message), self._arrivals)
                stream.send(DONE)

            return write
        onward = asyncio.create_task(
            connect(Offer(following, NOWHERE), "127.0.0.1", PURPOSE, lambda _: stream.send(DONE))
        )

        async def close_both() -> None:
            following_stream = await onward
            await stream.closed()
            following_stream.finish()

        closing = asyncio.create_task(close_both())
        self._tasks.add(closing)
        closing.add_done_callback(self._tasks.discard)

        def forward(message: bytes) -> None:
            made = transformed(bytes(message))
            if onward.done():
                onward.result().send(made)
            else:
                onward.add_done_callback(lambda connected: connected.result().send(made))

        return forward


async def start(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
    """Push a whole run from the source, given `{"to": …, "next": …, "config": {…}}`."""
    asked = json.loads(request)
    run = _over_grpc if not asked["to"].startswith("tcp:") else _over_streams
    await run(asked["to"], asked["next"], asked["config"])
    return b""


async def _emit(config: Mapping[str, str], send: Send, slots: asyncio.Semaphore) -> None:
    """Send each frame when a slot is free, then wait for all acknowledgements."""
    frames = Frames(config)
    header = encode_call(record_pb2.Call(config=config))
    interval_s = float(config["interval_ms"]) / 1000
    for _ in range(0, int(config["count"]), frames.records):
        await slots.acquire()
        await send(service_request(header, [frames.next()], b"", 1))
        if interval_s:
            await asyncio.sleep(interval_s)
    for _ in range(IN_FLIGHT):
        await slots.acquire()


async def _over_grpc(to: str, following: str, config: Mapping[str, str]) -> None:
    slots = asyncio.Semaphore(IN_FLIGHT)
    async with grpc.aio.insecure_channel(to, options=OPTIONS) as channel:
        pushing = channel.stream_stream(PUSH)(metadata=((NEXT, following),))

        async def hear() -> None:
            while isinstance(await pushing.read(), bytes):
                slots.release()

        hearing = asyncio.create_task(hear())
        await _emit(config, pushing.write, slots)
        await pushing.done_writing()
        await hearing


async def _over_streams(to: str, following: str, config: Mapping[str, str]) -> None:
    slots = asyncio.Semaphore(IN_FLIGHT)
    stream = await connect(Offer(to, following), "127.0.0.1", PURPOSE, lambda _: slots.release())

    async def send(message: bytes) -> None:
        stream.send(message)
        await stream.writable()

    await _emit(config, send, slots)
    stream.finish()
    await stream.closed()
