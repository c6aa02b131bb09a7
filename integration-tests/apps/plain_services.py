"""A transform and a sink as plain grpcio servers, with grpcio's usual graceful shutdown.

The server closes its port first, and then finishes the calls in flight.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import orjson
from grpc_reflection.v1alpha import reflection

from conveyor_sdk.wire import (
    info_pb2,
    info_pb2_grpc,
    sink_pb2,
    sink_pb2_grpc,
    transform_pb2,
    transform_pb2_grpc,
)

PAUSE_S = float(os.environ.get("SERVICE_PAUSE_S", "0"))
GRACE_S = 20


class Label(transform_pb2_grpc.TransformServicer):
    """Filters every tenth record."""

    def Process(
        self, request: transform_pb2.TransformRequest, context: grpc.ServicerContext
    ) -> transform_pb2.TransformResponse:
        time.sleep(PAUSE_S)
        response = transform_pb2.TransformResponse(batch_id=request.batch_id)
        for place, record in enumerate(request.records):
            if orjson.loads(record.payload)["offset"] % 10 != 9:
                response.records.append(record)
                response.parents.append(place)
        return response


class Append(sink_pb2_grpc.SinkServicer):
    """Each delivery is a line at the end of a file; calls share a stream."""

    def Write(
        self, request: sink_pb2.SinkRequest, context: grpc.ServicerContext
    ) -> sink_pb2.SinkResponse:
        time.sleep(PAUSE_S)
        values = [orjson.loads(record.payload) for record in request.records]
        with Path(os.environ["APPEND_OUTPUT"]).open("a") as file:
            file.write("".join(f"{one['partition']} {one['offset']}\n" for one in values))
        return sink_pb2.SinkResponse(batch_id=request.batch_id)

    def WriteStream(
        self, requests: Iterator[sink_pb2.SinkRequest], context: grpc.ServicerContext
    ) -> Iterator[sink_pb2.SinkResponse]:
        for request in requests:
            yield self.Write(request, context)


class Info(info_pb2_grpc.ServiceInfoServicer):
    """Describes the process's only service."""

    def __init__(self, name: str, kind: "info_pb2.Kind.ValueType") -> None:
        self._service = info_pb2.ServiceDescription(name=name, kind=kind)

    def Describe(
        self, request: info_pb2.DescribeRequest, context: grpc.ServicerContext
    ) -> info_pb2.DescribeResponse:
        return info_pb2.DescribeResponse(services=[self._service])


def main(name: str) -> None:
    """Serve until SIGTERM or SIGINT."""
    server = grpc.server(ThreadPoolExecutor(8), options=[("grpc.so_reuseport", 0)])
    if name == "label":
        kind, listed = info_pb2.KIND_TRANSFORM, "conveyor.service.v1.Transform"
        transform_pb2_grpc.add_TransformServicer_to_server(Label(), server)
    else:
        kind, listed = info_pb2.KIND_SINK, "conveyor.service.v1.Sink"
        sink_pb2_grpc.add_SinkServicer_to_server(Append(), server)
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Info(name, kind), server)
    reflection.enable_server_reflection([listed, "conveyor.service.v1.ServiceInfo"], server)
    server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
    server.start()
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    stopping.wait()
    server.stop(GRACE_S).wait()


main(sys.argv[1])
