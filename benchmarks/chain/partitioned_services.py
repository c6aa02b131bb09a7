"""A source with four partitions, and sinks, as minimal plain gRPC services.

Usage: `python partitioned_services.py source|sink NAME PORT`. The source sends the configured
number of prebuilt records, with ten distinct keys, from each partition. Sinks do not decode them.
"""

from __future__ import annotations

import asyncio
import sys

import grpc
import grpc.aio
from grpc_reflection.v1alpha import reflection
from plain_services import BATCH_TAG, PACKAGE, streamed, varint

from conveyor_sdk.carrier import record_field
from conveyor_sdk.wire import closed_pb2, info_pb2, info_pb2_grpc, record_pb2, source_pb2

PARTITIONS = ("a", "b", "c", "d")
FRAME = 500
RECORDS = b"".join(
    record_field(
        record_pb2.Record(payload=bytes(180), key=str(number % 10).encode()).SerializeToString()
    )
    for number in range(FRAME)
)


class Info(info_pb2_grpc.ServiceInfoServicer):
    def __init__(self, kind: str, name: str) -> None:
        self.kind = kind
        self.name = name

    async def Describe(self, request, context):  # noqa: N802
        described = info_pb2.ServiceDescription(
            name=self.name,
            kind=info_pb2.Kind.Value(f"KIND_{self.kind.upper()}"),
            concurrency_max=16,
            bounded=self.kind == "source",
            stable_offsets=self.kind == "source",
            partitions=PARTITIONS if self.kind == "source" else (),
        )
        return info_pb2.DescribeResponse(services=[described])


async def read(requests, context):
    """Read the open partitions round-robin, within the granted credit."""
    said = asyncio.Event()
    begins: dict[str, int] = {}
    """The next offset of each open partition."""
    revoked: list[source_pb2.ReadResponse] = []
    count = limit = sent = 0

    async def listen() -> None:
        nonlocal count, limit
        while isinstance(data := await context.read(), bytes):
            request = source_pb2.ReadRequest.FromString(data)
            if request.HasField("call"):
                count = int(request.call.config["count"])
            if request.HasField("open"):
                begins[request.open.partition] = int.from_bytes(request.open.resume)
            if request.HasField("credit"):
                limit = request.credit.records_limit
            if request.HasField("revoke"):
                name = request.revoke.partition
                begin = begins.pop(name, count)
                answer = source_pb2.Revoked(partition=name, position=begin.to_bytes(8))
                revoked.append(source_pb2.ReadResponse(revoked=answer))
            said.set()

    listener = asyncio.create_task(listen())
    try:
        while not listener.done():
            while revoked:
                await context.write(revoked.pop(0).SerializeToString())
            if not begins or sent >= limit:
                said.clear()
                await said.wait()
                continue
            partition = next(iter(begins))
            begin = begins.pop(partition)
            header = source_pb2.SourceBatch(
                partition=partition, offsets=range(begin, begin + FRAME)
            )
            message = header.SerializeToString() + RECORDS
            sent += FRAME
            if begin + FRAME < count:
                begins[partition] = begin + FRAME
            await context.write(BATCH_TAG + varint(len(message)) + message)
            if begin + FRAME >= count:
                finished = source_pb2.Finished(partition=partition)
                await context.write(source_pb2.ReadResponse(finished=finished).SerializeToString())
    finally:
        listener.cancel()


async def write(request: bytes, context) -> bytes:
    """Accept every record."""
    asked = closed_pb2.ClosedRequest.FromString(request)
    return closed_pb2.BatchAnswer(batch_id=asked.batch_id).SerializeToString()


async def main(kind: str, name: str, port: int) -> None:
    server = grpc.aio.server(options=[("grpc.max_receive_message_length", -1)])
    handlers = {
        "source": {"Read": grpc.stream_stream_rpc_method_handler(read)},
        "sink": {
            "Write": grpc.unary_unary_rpc_method_handler(write),
            "WriteStream": streamed(write),
        },
    }[kind]
    contract = f"{PACKAGE}.{kind.title()}"
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(contract, handlers),))
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Info(kind, name), server)
    names = (contract, f"{PACKAGE}.ServiceInfo", reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
