"""A source, a transform and a sink as minimal plain gRPC services.

Usage: `python plain_services.py source|transform|sink PORT STREAM_PORT`, one process each. They use
neither the SDK's server nor decode records, so only the path between them is measured.

The stages' configuration describes a run: `count` records of `record_bytes` in frames of `frame`,
one frame every `interval_ms` (0 means no pause), and `report`, the file that the sink writes at the
end. With `stuck`, the sink never responds.

The same processes also push to each other without sidecars (`pushing.py`). glibc is configured to
keep freed memory in all variants, so that none benefits from an earlier one. By default it does so
only for messages much smaller than the largest so far, which would favor the proxies once sidecars
have called.
"""

from __future__ import annotations

import asyncio
import sys

import grpc
import grpc.aio
from frames import AllArrivals, Frames
from grpc_reflection.v1alpha import reflection
from pushing import PushServer, start, written

from conveyor_sdk.process.allocator import keep_freed_memory
from conveyor_sdk.wire import closed_pb2, info_pb2, info_pb2_grpc, source_pb2

PACKAGE = "conveyor.service.v1"
BATCH_TAG = b"\x0a"


def varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


class Info(info_pb2_grpc.ServiceInfoServicer):
    def __init__(self, kind: str) -> None:
        self.kind = kind

    async def Describe(self, request, context):  # noqa: N802
        described = info_pb2.ServiceDescription(
            name=f"plain-{self.kind}",
            kind=info_pb2.Kind.Value(f"KIND_{self.kind.upper()}"),
            concurrency_max=16,
            bounded=self.kind == "source",
            stable_offsets=self.kind == "source",
        )
        return info_pb2.DescribeResponse(services=[described])


async def read(requests, context):
    """Read one partition of prebuilt records, within the granted credit."""
    granted = asyncio.Event()
    state = {"limit": 0, "config": None, "open": False}

    async def listen() -> None:
        while isinstance(data := await context.read(), bytes):
            request = source_pb2.ReadRequest.FromString(data)
            if request.HasField("call"):
                state["config"] = dict(request.call.config)
            if request.HasField("open"):
                state["open"] = True
            if request.HasField("credit"):
                state["limit"] = request.credit.records_limit
            granted.set()

    listener = asyncio.create_task(listen())
    try:
        sent = 0
        while not (state["open"] and state["config"]):
            granted.clear()
            await granted.wait()
        count, frames = int(state["config"]["count"]), Frames(state["config"])
        interval_s = float(state["config"]["interval_ms"]) / 1000
        while sent < count:
            while sent >= state["limit"]:
                granted.clear()
                await granted.wait()
            header = source_pb2.SourceBatch(
                partition="0", offsets=range(sent, sent + frames.records)
            )
            message = header.SerializeToString() + frames.next()
            await context.write(BATCH_TAG + varint(len(message)) + message)
            sent += frames.records
            if interval_s:
                await asyncio.sleep(interval_s)
        done = source_pb2.ReadResponse(finished=source_pb2.Finished(partition="0"))
        await context.write(done.SerializeToString())
        await listener
    finally:
        listener.cancel()


async def process(request: bytes, context) -> bytes:
    """Return every record unchanged."""
    asked = closed_pb2.ClosedRequest.FromString(request)
    return closed_pb2.ClosedTransformResponse(
        records=asked.records, parents=range(len(asked.records)), batch_id=asked.batch_id
    ).SerializeToString()


class Sink:
    """Counts records, or never responds if the run sets `stuck`."""

    def __init__(self, arrivals: AllArrivals) -> None:
        self._arrivals = arrivals

    async def write(self, request: bytes, context) -> bytes:
        asked = closed_pb2.ClosedRequest.FromString(request)
        if asked.call.config.get("stuck"):
            await asyncio.Event().wait()
        written(request, self._arrivals)
        return closed_pb2.BatchAnswer(batch_id=asked.batch_id).SerializeToString()


def streamed(answer):
    """Wrap a unary handler to serve calls that share a stream."""

    async def carry(requests, context) -> None:
        while isinstance(request := await context.read(), bytes):
            await context.write(await answer(request, context))

    return grpc.stream_stream_rpc_method_handler(carry)


async def main(kind: str, port: int, stream_port: int) -> None:
    server = grpc.aio.server(
        options=[("grpc.so_reuseport", 0), ("grpc.max_receive_message_length", -1)]
    )
    arrivals = AllArrivals()
    pushes = PushServer(arrivals)
    sink = Sink(arrivals)
    handlers = {
        "source": {"Read": grpc.stream_stream_rpc_method_handler(read)},
        "transform": {
            "Process": grpc.unary_unary_rpc_method_handler(process),
            "ProcessStream": streamed(process),
        },
        "sink": {
            "Write": grpc.unary_unary_rpc_method_handler(sink.write),
            "WriteStream": streamed(sink.write),
        },
    }[kind]
    name = f"{PACKAGE}.{kind.title()}"
    chain = {
        "Start": grpc.unary_unary_rpc_method_handler(start),
        "Push": grpc.stream_stream_rpc_method_handler(pushes.push),
    }
    server.add_generic_rpc_handlers(
        (
            grpc.method_handlers_generic_handler(name, handlers),
            grpc.method_handlers_generic_handler("conveyor.bench.Chain", chain),
        )
    )
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Info(kind), server)
    names = (name, f"{PACKAGE}.ServiceInfo", reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    await pushes.listen(stream_port)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    keep_freed_memory()
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
