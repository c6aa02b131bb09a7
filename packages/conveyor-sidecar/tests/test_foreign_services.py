"""Services on Unix sockets, of other releases, or written without the SDK."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from conveyor_sdk import PushClient, Server, transform
from conveyor_sdk.wire import info_pb2, transform_pb2


@transform
def doubled(value: int) -> int:
    return 2 * value


@pytest.fixture
def sockets() -> Iterator[Path]:
    """Yield a directory for sockets, because `tmp_path` may exceed their 107-byte path limit."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        yield Path(folder)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_service_on_a_socket_is_found_like_one_on_a_port(
    router, sidecar, sockets: Path, free_port: int, collected
) -> None:
    """A service on a Unix socket is discovered, called, removed and discovered again."""
    host = f"unix:{sockets / 'doubled.sock'}"
    async with Server([collected.service]) as server:
        more = {"GRPC_PORT": str(free_port), "CONVEYOR_DISCOVERY__SOCKETS": str(sockets)}
        await sidecar("a", server.port, **more)
        await router.apply({"spec": {"source": "n", "steps": ["doubled"], "sink": "collect"}})
        async with PushClient("n", sidecar=f"127.0.0.1:{free_port}") as numbers:
            async with Server([doubled], host=host):
                await numbers.push(1)
            await router.until(
                lambda: (
                    "a/doubled.sock/doubled"
                    not in [service.service_id for service in router.sidecars["a"].services]
                )
            )
            second = asyncio.create_task(numbers.push(2))
            async with Server([doubled], host=host):
                await second
    assert collected.values == [2, 4]


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_transform_of_another_release_is_understood(
    router, sidecar, serve, free_port: int, collected
) -> None:
    """Unknown fields in a description or a response are ignored."""
    unknown = b"\xfa\x3f\x05later"  # This is field 1023.

    async def process(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        asked = transform_pb2.TransformRequest.FromString(request)
        answer = transform_pb2.TransformResponse(
            records=asked.records, parents=range(len(asked.records)), batch_id=asked.batch_id
        )
        return unknown + answer.SerializeToString() + unknown

    def add(server: grpc.aio.Server) -> None:
        handlers = {"Process": grpc.unary_unary_rpc_method_handler(process)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Transform", handlers),)
        )

    described = info_pb2.ServiceDescription(name="later", kind=info_pb2.KIND_TRANSFORM)
    described.MergeFromString(unknown)
    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Transform"]
    port = await serve(listed, [described], add)
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await sidecar("b", port)
        await router.apply({"spec": {"source": "n", "steps": ["later"], "sink": "collect"}})
        async with PushClient("n", sidecar=f"127.0.0.1:{free_port}") as numbers:
            await numbers.push(1)
    assert collected.values == [1]


@pytest.mark.asyncio
async def test_a_service_that_says_it_is_not_serving_gets_nothing(
    router, sidecar, serve, free_port: int
) -> None:
    """A connected service gets no calls until its health status is `SERVING`."""
    written = asyncio.Event()
    servicer = health.aio.HealthServicer()
    await servicer.set("", health_pb2.HealthCheckResponse.NOT_SERVING)

    async def write(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        written.set()
        return b""

    def add(server: grpc.aio.Server) -> None:
        health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
        handlers = {"Write": grpc.unary_unary_rpc_method_handler(write)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", handlers),)
        )

    described = info_pb2.ServiceDescription(name="shy", kind=info_pb2.KIND_SINK)
    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Sink"]
    port = await serve(listed, [described], add)
    await sidecar("a", port, GRPC_PORT=str(free_port))
    await router.apply({"spec": {"source": "n", "sink": "shy"}})
    async with PushClient("n", sidecar=f"127.0.0.1:{free_port}") as numbers:
        push = asyncio.create_task(numbers.push(1))
        await asyncio.wait({push}, timeout=0.5)
        assert not written.is_set()
        await servicer.set("", health_pb2.HealthCheckResponse.SERVING)
        await push
    assert written.is_set()
