"""A sink that crashes on the record "killer" and writes all others to a file.

    PORT=24100 python mortal_sink.py OUT plain|sdk

`plain` uses only grpcio, and `sdk` uses conveyor-sdk.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from grpc_reflection.v1alpha import reflection

SINK = "conveyor.service.v1.Sink"


def write(value: str) -> None:
    if value == "killer":
        os._exit(1)
    with Path(sys.argv[1]).open("a") as out:
        out.write(f"{value}\n")


def plain() -> None:
    from conveyor_sdk.wire import info_pb2, info_pb2_grpc, sink_pb2

    class Info(info_pb2_grpc.ServiceInfoServicer):
        def Describe(self, request, context):
            mortal = info_pb2.ServiceDescription(name="mortal", kind=info_pb2.KIND_SINK)
            mortal.concurrency_max = 4
            return info_pb2.DescribeResponse(services=[mortal])

    def answer(request, context):
        for record in request.records:
            write(record.payload.decode().strip('"'))
        return sink_pb2.SinkResponse()

    server = grpc.server(ThreadPoolExecutor(4), options=[("grpc.so_reuseport", 0)])
    handler = grpc.unary_unary_rpc_method_handler(
        answer, sink_pb2.SinkRequest.FromString, sink_pb2.SinkResponse.SerializeToString
    )
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Info(), server)
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(SINK, {"Write": handler}),)
    )
    reflection.enable_server_reflection([SINK, "conveyor.service.v1.ServiceInfo"], server)
    server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
    server.start()
    server.wait_for_termination()


def sdk() -> None:
    from conveyor_sdk import run, sink

    @sink(concurrency=4)
    def mortal(value: str) -> None:
        write(value)

    run()


if __name__ == "__main__":
    {"plain": plain, "sdk": sdk}[sys.argv[2]]()
