"""Which client is used for a stream. The tests start all their servers themselves."""

from __future__ import annotations

import asyncio

import grpc
import grpc.aio
import pytest

from conveyor_sidecar.http2.client import Http2Call, Http2Client, NotUsableError
from conveyor_sidecar.routing import ClientPool

ECHO = "/T/Echo"


def add_echo(server: grpc.aio.Server) -> None:
    async def echo(_: object, context: grpc.aio.ServicerContext) -> None:
        while isinstance(message := await context.read(), bytes):
            await context.write(message)

    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("T", handlers),))


async def echoes(call) -> None:
    await call.write(b"hello")
    assert await call.read() == b"hello"
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF


@pytest.mark.asyncio
async def test_streams_share_a_connection_without_the_grpc_library(serve) -> None:
    endpoint = f"127.0.0.1:{await serve(None, add=add_echo)}"
    pool = ClientPool()
    await asyncio.gather(*(echoes(pool.stream(endpoint, ECHO)) for _ in range(5)))
    call = pool.stream(endpoint, ECHO)
    assert isinstance(call, Http2Call)
    assert pool.connected(endpoint)
    reading = asyncio.create_task(call.read())
    await asyncio.sleep(0)
    await pool.close()
    await asyncio.wait([reading])
    assert reading.cancelled()


@pytest.mark.asyncio
async def test_the_switch_leaves_all_streams_to_grpc(serve) -> None:
    endpoint = f"127.0.0.1:{await serve(None, add=add_echo)}"
    pool = ClientPool(http2_client=False)
    call = pool.stream(endpoint, ECHO)
    assert isinstance(call, grpc.aio.StreamStreamCall)
    await echoes(call)
    await pool.close()


@pytest.mark.asyncio
async def test_what_the_client_does_not_understand_goes_over_grpc(serve, monkeypatch) -> None:
    """An unsupported server falls back to gRPC, and is not retried for later streams."""
    tried = 0

    async def connect(endpoint: str, **_: object) -> Http2Client:
        nonlocal tried
        tried += 1
        raise NotUsableError("it greets otherwise")

    monkeypatch.setattr(Http2Client, "connect", connect)
    endpoint = f"127.0.0.1:{await serve(None, add=add_echo)}"
    pool = ClientPool()
    await echoes(pool.stream(endpoint, ECHO))
    await echoes(pool.stream(endpoint, ECHO))
    assert tried == 1
    await pool.close()


@pytest.mark.asyncio
async def test_more_streams_than_a_connection_may_have_go_over_grpc(serve) -> None:
    options = [("grpc.max_concurrent_streams", 1)]
    endpoint = f"127.0.0.1:{await serve(None, add=add_echo, options=options)}"
    pool = ClientPool()
    first = pool.stream(endpoint, ECHO)
    await first.write(b"x")
    assert await first.read() == b"x"
    await echoes(pool.stream(endpoint, ECHO))
    first.cancel()
    await pool.close()


@pytest.mark.asyncio
async def test_a_channel_that_was_closed_unused_is_connected_again(serve) -> None:
    """A channel that the server closed as idle is reconnected, unless the server is gone."""
    options = [("grpc.max_connection_idle_ms", 300)]
    port = await serve(None, add=add_echo, options=options)
    endpoint = f"127.0.0.1:{port}"
    pool = ClientPool()
    call = pool.stream(endpoint, ECHO)
    await call.write(b"x")
    await call.read()
    async with asyncio.timeout(10):
        while pool.connected(endpoint):
            await asyncio.sleep(0.01)
    assert await pool.was_unused(endpoint)
    assert pool.connected(endpoint)
    await call.write(b"y")
    assert await call.read() == b"y"
    await serve.servers[port].stop(None)
    assert not await pool.was_unused(endpoint)
    await pool.close()
