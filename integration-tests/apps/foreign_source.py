"""A bounded source without conveyor-sdk, whose positions are two non-text bytes."""

import json
import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
from grpc_reflection.v1alpha import reflection

from conveyor_sdk.wire import info_pb2, info_pb2_grpc, record_pb2, source_pb2, source_pb2_grpc

RECORDS = 4


class Info(info_pb2_grpc.ServiceInfoServicer):
    def Describe(
        self, request: info_pb2.DescribeRequest, context: grpc.ServicerContext
    ) -> info_pb2.DescribeResponse:
        offered = info_pb2.ServiceDescription(
            name="foreign", kind=info_pb2.KIND_SOURCE, bounded=True
        )
        return info_pb2.DescribeResponse(services=[offered])


class Source(source_pb2_grpc.SourceServicer):
    def Read(
        self, request_iterator: Iterator[source_pb2.ReadRequest], context: grpc.ServicerContext
    ) -> Iterator[source_pb2.ReadResponse]:
        opened, credit = None, False
        for request in request_iterator:
            kind = request.WhichOneof("message")
            if kind == "open":
                opened = request.open
            elif kind == "credit":
                credit = request.credit.records_limit > 0
            elif kind == "revoke":
                gone = source_pb2.Revoked(partition=request.revoke.partition)
                yield source_pb2.ReadResponse(revoked=gone)
            if opened is None or not credit:
                continue
            begin = 0 if opened.from_start else opened.resume[1]
            batch = source_pb2.SourceBatch(partition=opened.partition)
            for offset in range(begin, RECORDS):
                payload = json.dumps({"partition": "foreign", "offset": offset}).encode()
                batch.records.append(record_pb2.Record(payload=payload))
                batch.positions.append(bytes([255, offset + 1]))
            if batch.records:
                yield source_pb2.ReadResponse(batch=batch)
            finished = source_pb2.Finished(partition=opened.partition)
            yield source_pb2.ReadResponse(finished=finished)
            opened = None


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(4), options=[("grpc.so_reuseport", 0)])
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Info(), server)
    source_pb2_grpc.add_SourceServicer_to_server(Source(), server)
    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Source"]
    reflection.enable_server_reflection(listed, server)
    server.add_insecure_port(f"127.0.0.1:{os.environ['PORT']}")
    server.start()
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    stopping.wait()
    server.stop(0).wait()


main()
