"""A plain grpcio sink that forks a worker, as a process pool does.

    PORT=24100 python forking_sink.py DIRECTORY

It appends each value to DIRECTORY/out. On the first value it forks an idle worker, which inherits
all its sockets, and writes the worker's process ID to DIRECTORY/workers.
"""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from grpc_reflection.v1alpha import reflection

from conveyor_sdk.wire import sink_pb2

SINK = "conveyor.service.v1.Sink"
FOLDER = Path(sys.argv[1])
workers: list[int] = []


def fork() -> None:
    child = os.fork()
    if not child:
        signal.alarm(100)  # Exit even if the test fails to clean up.
        while True:
            signal.pause()
    workers.append(child)
    with (FOLDER / "workers").open("a") as out:
        out.write(f"{child}\n")


def write(request: sink_pb2.SinkRequest, context: grpc.ServicerContext) -> sink_pb2.SinkResponse:
    if request.records and not workers:
        fork()
    with (FOLDER / "out").open("a") as out:
        out.writelines(f"{record.payload.decode()}\n" for record in request.records)
    return sink_pb2.SinkResponse()


server = grpc.server(ThreadPoolExecutor(1))
handler = grpc.unary_unary_rpc_method_handler(
    write, sink_pb2.SinkRequest.FromString, sink_pb2.SinkResponse.SerializeToString
)
server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SINK, {"Write": handler}),))
reflection.enable_server_reflection([SINK], server)
server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
server.start()
server.wait_for_termination()
