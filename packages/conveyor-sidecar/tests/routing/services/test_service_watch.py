"""Whether a service is considered up, against real servers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_registry.model import ServiceKind
from conveyor_sidecar.core.events import Event, ServiceUp
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import LocalService
from conveyor_sidecar.routing.services.service_connections import ServiceConnections
from conveyor_sidecar.routing.services.service_watch import ServiceWatch


class Curt(health_pb2_grpc.HealthServicer):
    """A health servicer that sends one status and ends the watch, as simple servers do."""

    def __init__(self) -> None:
        self.status = health_pb2.HealthCheckResponse.NOT_SERVING
        self.asked = asyncio.Event()

    async def Watch(
        self, request: health_pb2.HealthCheckRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[health_pb2.HealthCheckResponse]:
        yield health_pb2.HealthCheckResponse(status=self.status)
        self.asked.set()


@pytest.mark.asyncio
async def test_a_service_whose_health_stream_ends_is_asked_again(serve) -> None:
    """A watch that ends with `NOT_SERVING` is reopened, or the service would stay down forever."""
    servicer, events = Curt(), asyncio.Queue[Event]()
    port = await serve(
        None, add=lambda s: health_pb2_grpc.add_HealthServicer_to_server(servicer, s)
    )
    pool = ClientPool(keepalive_ms=None)
    watch = ServiceWatch(pool, events.put_nowait, ServiceConnections(pool, None))
    service = LocalService("me/k", f"127.0.0.1:{port}", "k", ServiceKind.SINK)
    try:
        watch.update({service.service_id: service})
        async with asyncio.timeout(10):
            await servicer.asked.wait()
            assert events.empty()
            servicer.status = health_pb2.HealthCheckResponse.SERVING
            assert isinstance(await events.get(), ServiceUp)
    finally:
        await watch.close()
        await pool.close()
