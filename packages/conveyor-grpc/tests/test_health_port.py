"""The health port for the kubelet's probes."""

from __future__ import annotations

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_grpc.errors import ListenError
from conveyor_grpc.health_port import READY, health_port

pytestmark = pytest.mark.asyncio
HERE = ["127.0.0.1"]


async def serving(channel: grpc.aio.Channel, service: str) -> bool:
    question = health_pb2.HealthCheckRequest(service=service)
    answer = await health_pb2_grpc.HealthStub(channel).Check(question, timeout=10)
    return bool(answer.status == health_pb2.HealthCheckResponse.SERVING)


async def test_a_process_is_alive_before_it_is_ready() -> None:
    """Readiness is evaluated for each check."""
    ready = False
    async with (
        health_port(HERE, 0, lambda: ready, setting="X") as port,
        grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel,
    ):
        assert (await serving(channel, ""), await serving(channel, READY)) == (True, False)
        ready = True
        assert await serving(channel, READY)


async def test_nothing_else_is_served() -> None:
    """Other service names, large requests and streams are rejected."""
    async with (
        health_port(HERE, 0, lambda: True, setting="X") as port,
        grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel,
    ):
        for service, code in (("redy", "NOT_FOUND"), ("x" * 2_000, "RESOURCE_EXHAUSTED")):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await serving(channel, service)
            assert refused.value.code().name == code
        watch = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
        assert await watch.code() == grpc.StatusCode.UNIMPLEMENTED


async def test_a_taken_port_names_its_setting() -> None:
    """Two processes never share the port."""
    async with health_port(HERE, 0, lambda: True, setting="X") as port:
        with pytest.raises(ListenError, match=f"127.0.0.1:{port}.*another HEALTH"):
            async with health_port(HERE, port, lambda: True, setting="HEALTH"):
                pass
