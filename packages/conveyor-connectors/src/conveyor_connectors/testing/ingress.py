"""The sidecar's side of a push source."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Any

from conveyor_connectors.testing.results import Result
from conveyor_sdk.process.channels import make_server
from conveyor_sdk.wire import ingress_pb2, ingress_pb2_grpc, record_pb2

_UNLIMITED = record_pb2.Credit(records_limit=2**63, bytes_limit=2**63)


class Ingress(ingress_pb2_grpc.IngressServicer):
    """Receives pushed records on a loopback port.

    Attributes:
        address: The address that push sources use.
        results: The records that it has acknowledged, by the ID of their stage.
        rejects: While true, it rejects every record instead.
    """

    def __init__(self) -> None:
        self.address = ""
        self.results: dict[str, Result] = defaultdict(Result)
        self.rejects = False

    async def start(self) -> None:
        """Listen."""
        self._server = make_server([("grpc.so_reuseport", 0)])
        ingress_pb2_grpc.add_IngressServicer_to_server(self, self._server)
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        await self._server.start()

    async def stop(self) -> None:
        """Close the port."""
        await self._server.stop(0)

    async def Push(  # noqa: N802 - the name of the RPC
        self, requests: AsyncIterator[ingress_pb2.PushRequest], context: Any
    ) -> AsyncIterator[ingress_pb2.PushResponse]:
        """Respond to each request at once."""
        async for request in requests:
            response = ingress_pb2.PushResponse(
                sequence=request.sequence, credit=_UNLIMITED, others_written=True
            )
            for index, record in enumerate(request.records):
                if self.rejects:
                    kind = record_pb2.FAILURE_KIND_REJECT
                    response.failures.add(index=index, kind=kind, reason="rejected by the test")
                else:
                    self.results[request.source].add(record)
            yield response
