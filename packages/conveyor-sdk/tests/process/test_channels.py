"""A channel reaches the named process, regardless of proxies and DNS caching."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc.aio
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from conveyor_sdk.process.channels import open_channel

pytestmark = pytest.mark.asyncio


@asynccontextmanager
async def serving(host: str, port: int = 0) -> AsyncIterator[int]:
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    health_pb2_grpc.add_HealthServicer_to_server(health.aio.HealthServicer(), server)
    port = server.add_insecure_port(f"{host}:{port}")
    await server.start()
    try:
        yield port
    finally:
        await server.stop(None)


async def answers(channel: grpc.aio.Channel) -> bool:
    try:
        await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=10)
    except grpc.aio.AioRpcError:
        return False
    return True


class NameServer(asyncio.DatagramProtocol):
    """A DNS server that responds to every IPv4 query with `address`."""

    def __init__(self, address: str) -> None:
        self.address = address

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        question = data[12 : data.index(b"\0", 12) + 5]
        answer = b""
        if question[-4:-2] == b"\0\1":
            answer = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 0, 4) + socket.inet_aton(self.address)
        head = data[:2] + struct.pack(">HHHHH", 0x8180, 1, bool(answer), 0, 0)
        self.transport.sendto(head + question + answer, addr)  # type: ignore[attr-defined]


async def test_a_proxy_for_the_web_is_not_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """A channel ignores proxy variables, which here point to a closed port."""
    for name in ("grpc_proxy", "http_proxy", "https_proxy"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    for name in ("no_proxy", "no_grpc_proxy"):
        monkeypatch.delenv(name, raising=False)
    async with serving("127.0.0.1") as port, open_channel(f"127.0.0.1:{port}") as channel:
        assert await answers(channel)


async def test_who_comes_back_under_another_address_is_found_at_once() -> None:
    """A channel follows a DNS change without gRPC's default delay of 30 seconds."""
    loop = asyncio.get_running_loop()
    transport, names = await loop.create_datagram_endpoint(
        lambda: NameServer("127.0.0.1"), local_addr=("127.0.0.1", 0)
    )
    authority = transport.get_extra_info("sockname")[1]
    async with serving("127.0.0.1") as port:
        channel = open_channel(f"dns://127.0.0.1:{authority}/router.test:{port}")
        assert await answers(channel)
    async with serving("127.0.0.2", port), channel:
        names.address = "127.0.0.2"
        async with asyncio.timeout(10):
            while not await answers(channel):
                await asyncio.sleep(0.05)
    transport.close()


async def test_a_long_reason_arrives() -> None:
    """A long error message arrives although it exceeds gRPC's default metadata limit."""
    reason = "причина " * 5_000

    async def fail(request: bytes, context: grpc.aio.ServicerContext) -> None:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, reason)

    server = grpc.aio.server()
    handlers = {"Fail": grpc.unary_unary_rpc_method_handler(fail)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with open_channel(f"127.0.0.1:{port}") as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/test/Fail")(b"")
    assert (caught.value.code(), caught.value.details()) == (
        grpc.StatusCode.INVALID_ARGUMENT,
        reason,
    )
    await server.stop(None)
