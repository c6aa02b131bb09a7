"""Calls multiplexed on a stream, with correct, faulty and non-streaming services."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import grpc
import grpc.aio
import pytest

from conveyor_sdk.wire import sink_pb2
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.routing.services.call_streams import CallStreams

WRITE = "/conveyor.service.v1.Sink/Write"
Context = grpc.aio.ServicerContext
Behave = Callable[[Context], Awaitable[None]]


@pytest.fixture(params=[True, False], ids=["http2", "grpc"], autouse=True)
def http2_client(request, monkeypatch) -> None:
    """Run every test with both clients."""
    pool = partial(ClientPool, http2_client=request.param)
    monkeypatch.setitem(globals(), "ClientPool", pool)


def answer(batch_id: int) -> bytes:
    return sink_pb2.SinkResponse(batch_id=batch_id).SerializeToString()


def asked(data: bytes) -> int:
    return sink_pb2.SinkRequest.FromString(data).batch_id


@asynccontextmanager
async def streams(serve, behave: Behave | None) -> AsyncIterator[Callable[..., Awaitable]]:
    """Serve `behave` on every stream, and yield a function that calls the service."""

    def add(server: grpc.aio.Server) -> None:
        async def write(requests: object, context: Context) -> None:
            assert behave is not None
            await behave(context)

        handlers = {"WriteStream": grpc.stream_stream_rpc_method_handler(write)} if behave else {}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", handlers),)
        )

    port = await serve(None, add=add)
    pool = ClientPool()
    calls = CallStreams(pool)

    async def call(batch_id: int, timeout_s: float = 10) -> bytes | None:
        request = sink_pb2.SinkRequest(batch_id=batch_id).SerializeToString()
        return await calls.call(f"127.0.0.1:{port}", WRITE, batch_id, request, timeout_s)

    yield call
    await calls.close()
    await pool.close()


@pytest.mark.asyncio
async def test_answers_come_in_any_order_and_count_once(serve) -> None:
    """Responses are matched by batch ID, and duplicate or unknown ones are ignored."""

    async def backwards(context: Context) -> None:
        first, second = asked(await context.read()), asked(await context.read())
        for batch_id in (second, second, 99, first):
            await context.write(answer(batch_id))
        await context.write(answer(asked(await context.read())))

    async with streams(serve, backwards) as call:
        assert await asyncio.gather(call(1), call(2)) == [answer(1), answer(2)]
        assert await call(3) == answer(3)


@pytest.mark.asyncio
async def test_a_service_without_streams_is_not_asked_again(serve) -> None:
    """`UNIMPLEMENTED` or a response without a batch ID disables streams for the service."""
    opened = 0

    async def nameless(context: Context) -> None:
        nonlocal opened
        opened += 1
        await context.read()
        await context.write(answer(0))

    async with streams(serve, None) as call:
        assert await call(1) is None
    async with streams(serve, nameless) as call:
        assert await call(1) is None
        assert await call(2) is None
    assert opened == 1


@pytest.mark.asyncio
async def test_an_error_is_nobodys_until_they_are_asked_alone(serve) -> None:
    """After a stream error, its calls fall back to unary calls, and later ones use a new stream."""
    opened = 0

    async def touchy(context: Context) -> None:
        nonlocal opened
        opened += 1
        first = asked(await context.read())
        if first < 3:
            await context.read()
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "one of you")
        await context.write(answer(first))

    async with streams(serve, touchy) as call:
        assert await asyncio.gather(call(1), call(2)) == [None, None]
        assert await call(3) == answer(3)
    assert opened == 2


@pytest.mark.asyncio
async def test_a_call_that_hangs_costs_the_others_nothing(serve) -> None:
    """Each call has its own deadline, and the stream is cancelled once the others have ended."""
    cancelled = asyncio.Event()
    late = asyncio.Event()

    async def hanging(context: Context) -> None:
        try:
            await context.read()
            second = asked(await context.read())
            await late.wait()
            await context.write(answer(second))
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async with streams(serve, hanging) as call:
        hangs = asyncio.create_task(call(1, timeout_s=0.2))
        await asyncio.sleep(0)
        other = asyncio.create_task(call(2))
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await hangs
        assert error.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        late.set()
        assert await other == answer(2)
        await asyncio.wait_for(cancelled.wait(), 10)


@pytest.mark.asyncio
async def test_a_service_that_dies_is_gone_for_all(serve) -> None:
    """Calls in flight fail with `UNAVAILABLE` when the service dies, as unary calls would."""
    reading = asyncio.Event()

    async def read(context: Context) -> None:
        await context.read()
        reading.set()
        await asyncio.Event().wait()

    async with streams(serve, read) as call:
        lost = asyncio.create_task(call(1))
        await reading.wait()
        for server in serve.servers.values():
            await server.stop(None)
        with pytest.raises(grpc.aio.AioRpcError) as error:
            assert await lost is None  # The port was still open, so a unary call is requested.
            await call(1)
        assert error.value.code() is grpc.StatusCode.UNAVAILABLE
