"""Slow services, like those that call a web API or a model.

`KIND` selects `source` (the numbers below `COUNT`) or one of these sinks:

- `sink`: takes `SECONDS` per record, one at a time.
- `concurrent`: the same, with ten concurrent handlers.
- `tiring`: fast for the first 130 records, then `SECONDS` per record.
- `broken`: raises immediately for every record.
- `plain` and `plain-tiring`: `sink` and `tiring` in plain grpcio, without the SDK.

A sink appends each number to the file `OUT`.
"""

import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from grpc_reflection.v1alpha import reflection

from conveyor_sdk import run, sink, source
from conveyor_sdk.wire import sink_pb2, sink_pb2_grpc

KIND = os.environ["KIND"]
SECONDS = float(os.environ.get("SECONDS", "0.1"))
COUNT = int(os.environ.get("COUNT", "600"))
QUICK = 130


def write(number: object) -> None:
    with Path(os.environ["OUT"]).open("a") as out:
        out.write(f"{number}\n")


handled = itertools.count()


def handle(number: object) -> None:
    if next(handled) >= QUICK or "tiring" not in KIND:
        time.sleep(SECONDS)
    write(number)


class PlainSink(sink_pb2_grpc.SinkServicer):
    def Write(self, request, context):
        for record in request.records:
            handle(record.payload.decode())
        return sink_pb2.SinkResponse(batch_id=request.batch_id)


def serve_plain() -> None:
    server = grpc.server(ThreadPoolExecutor(1))
    sink_pb2_grpc.add_SinkServicer_to_server(PlainSink(), server)
    names = ["conveyor.service.v1.Sink", reflection.SERVICE_NAME]
    reflection.enable_server_reflection(names, server)
    server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
    server.start()
    server.wait_for_termination()


if KIND == "source":

    @source(name="jobs", bounded=True, stable_offsets=True)
    async def jobs(resume):
        for number in range(resume or 0, COUNT):
            yield number, number + 1

    run()
elif KIND.startswith("plain"):
    serve_plain()
else:

    @sink(name="api", concurrency=10 if KIND == "concurrent" else 1)
    def api(value: int) -> None:
        if KIND == "broken":
            raise ConnectionError("no database")
        handle(value)

    run()
