"""Whether a service is considered up, against real servers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_registry.model import ServiceKind
from conveyor_sdk.wire import info_pb2, info_pb2_grpc
from conveyor_sidecar.core.events import Event, ServiceUp
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import LocalService
from conveyor_sidecar.routing.services import service_watch
from conveyor_sidecar.routing.services.service_connections import ServiceConnections
from conveyor_sidecar.routing.services.service_watch import ServiceWatch
from conveyor_sidecar.routing.services.static_endpoints import StaticEndpoint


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


@pytest.mark.asyncio
@pytest.mark.parametrize("is_static", [False, True])
async def test_a_server_that_responds_to_any_method_comes_up(serve, is_static: bool) -> None:
    """Its response to `Describe` is not a description."""
    events = asyncio.Queue[Event]()

    async def respond(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        return b"\xff"

    class AnyMethod(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
            return grpc.unary_unary_rpc_method_handler(respond)

    port = await serve(None, add=lambda s: s.add_generic_rpc_handlers([AnyMethod()]))
    pool, endpoint = ClientPool(keepalive_ms=None), f"127.0.0.1:{port}"
    watch = ServiceWatch(pool, events.put_nowait, ServiceConnections(pool, None))
    static = StaticEndpoint(endpoint) if is_static else None
    service = LocalService("me/k", endpoint, "k", ServiceKind.SINK, static=static)
    try:
        watch.update({service.service_id: service})
        async with asyncio.timeout(10):
            assert isinstance(await events.get(), ServiceUp)
    finally:
        await watch.close()
        await pool.close()


@pytest.mark.asyncio
async def test_a_failed_describe_is_retried_so_that_tables_stop_waiting(serve, monkeypatch) -> None:
    monkeypatch.setattr(service_watch, "_HEALTH_AGAIN_S", 0.01)
    events, works = asyncio.Queue[Event](), asyncio.Event()

    class Info(info_pb2_grpc.ServiceInfoServicer):
        async def Describe(self, request, context):
            if not works.is_set():
                await context.abort(grpc.StatusCode.INTERNAL, "not now")
            own = info_pb2.ServiceDescription(name="k", accepts_tables=True)
            return info_pb2.DescribeResponse(services=[own])

    add = info_pb2_grpc.add_ServiceInfoServicer_to_server
    port = await serve(None, add=lambda server: add(Info(), server))
    pool = ClientPool(keepalive_ms=None)
    watch = ServiceWatch(pool, events.put_nowait, ServiceConnections(pool, None))
    service = LocalService("me/k", f"127.0.0.1:{port}", "k", ServiceKind.SINK)
    try:
        watch.update({service.service_id: service})
        async with asyncio.timeout(30):
            assert not (await events.get()).accepts_tables
            works.set()
            assert (await events.get()).accepts_tables
    finally:
        await watch.close()
        await pool.close()
