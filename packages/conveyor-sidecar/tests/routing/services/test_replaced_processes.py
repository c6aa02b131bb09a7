"""Detecting an open connection whose address now belongs to another process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_sdk import Server, transform
from conveyor_sidecar.discovery.reflection import identify
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.routing.services import replaced_processes
from conveyor_sidecar.routing.services.replaced_processes import ReplacedProcesses


@transform
def same(value: int) -> int:
    return value


class Proxy:
    """A proxy that keeps connections open after their process is gone, as a forked worker does."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.silent: set[asyncio.StreamWriter] = set()
        self._writers: set[asyncio.StreamWriter] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there_reader, there_writer = await asyncio.open_connection("127.0.0.1", self.port)
        self._writers |= {writer, there_writer}
        await asyncio.gather(
            self._copy(reader, there_writer, writer), self._copy(there_reader, writer, writer)
        )

    async def close(self) -> None:
        """Close all connections."""
        for writer in self._writers:
            writer.close()
        await asyncio.gather(*[one.wait_closed() for one in self._writers], return_exceptions=True)

    def kill(self) -> None:
        """Stop forwarding on the existing connections."""
        self.silent |= self._writers

    async def _copy(
        self, reader: asyncio.StreamReader, to: asyncio.StreamWriter, client: asyncio.StreamWriter
    ) -> None:
        while data := await reader.read(65_536):
            if client not in self.silent:
                to.write(data)
        if client not in self.silent:
            to.close()


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[ClientPool]:
    made = ClientPool(keepalive_ms=None)
    yield made
    await made.close()


@pytest.mark.asyncio
async def test_a_connection_to_a_process_that_was_replaced_is_found(pool, monkeypatch) -> None:
    """A connection is stale only if it is silent while another process answers at its address."""
    monkeypatch.setattr(replaced_processes, "ANSWER_S", 0.3)
    gone: asyncio.Queue[str] = asyncio.Queue()
    replaced = ReplacedProcesses(pool, gone.put)
    async with Server([same]) as first, Server([same]) as second:
        proxy = Proxy(first.port)
        listener = await asyncio.start_server(proxy.serve, "127.0.0.1", 0)
        endpoint = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        await pool.channel(endpoint).channel_ready()
        found = await identify(endpoint, 10_000)
        assert found.boot
        replaced.look([found])
        await asyncio.sleep(0.1)
        assert gone.empty()
        assert not len(replaced._tasks)
        proxy.kill()
        proxy.port = second.port
        other = await identify(endpoint, 10_000)
        assert other.boot != found.boot
        replaced.look([other])
        async with asyncio.timeout(20):
            assert await gone.get() == endpoint
        await replaced.close()
        await pool.close()
        listener.close()
        await proxy.close()


@pytest.mark.asyncio
async def test_a_process_that_is_busy_is_not_taken_for_another(pool, serve, monkeypatch) -> None:
    """A process that responds late on the existing connection is not considered replaced."""
    monkeypatch.setattr(replaced_processes, "ANSWER_S", 0.05)
    gone: list[str] = []

    async def end(endpoint: str) -> None:
        gone.append(endpoint)

    async def check(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        await asyncio.sleep(0.08)
        return b""

    def add(server: grpc.aio.Server) -> None:
        handlers = {"Check": grpc.unary_unary_rpc_method_handler(check)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("grpc.health.v1.Health", handlers),)
        )

    endpoint = f"127.0.0.1:{await serve(['conveyor.service.v1.Sink'], add=add)}"
    await pool.channel(endpoint).channel_ready()
    replaced = ReplacedProcesses(pool, end)
    replaced.look([await identify(endpoint, 10_000)])
    while len(replaced._tasks):
        await asyncio.sleep(0.01)
    assert not gone
