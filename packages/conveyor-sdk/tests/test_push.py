"""`PushClient` without a sidecar. conveyor-sidecar's tests cover it with one."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from conveyor_sdk import DefinitionError, PushClient, PushError, Reject, SdkError, Server, source
from conveyor_sdk.push_client import sidecar_address
from conveyor_sdk.wire import ingress_pb2, ingress_pb2_grpc, record_pb2

NOBODY = "127.0.0.1:1"


@pytest.mark.asyncio
async def test_push_gives_up_with_the_reason() -> None:
    """Without a listener, the push fails at its timeout and the block then exits at once."""
    async with PushClient("orders", sidecar=NOBODY, patience=1) as orders:
        with pytest.raises(PushError, match="was not acknowledged within 1 s: UNAVAILABLE"):
            await orders.push(1)


@pytest.mark.asyncio
async def test_what_can_never_be_pushed_is_refused_at_once() -> None:
    """An invalid name, a closed client, and oversized or unencodable values fail at once."""
    with pytest.raises(SdkError, match="not a valid source name"):
        PushClient("Orders")
    client = PushClient("orders", sidecar=NOBODY)
    with pytest.raises(SdkError, match="async with"):
        await client.push(1)
    async with client:
        with pytest.raises(Reject, match="the limit is"):
            await client.push(bytes(5 << 20))
        with pytest.raises(SdkError, match="order: an object is not a JSON value"):
            await client.push({"order": object()})


@pytest.mark.asyncio
async def test_an_exception_ends_the_block_for_everybody() -> None:
    """A caller that is still waiting learns that the record's outcome is unknown."""
    with contextlib.suppress(ZeroDivisionError):
        async with PushClient("orders", sidecar=NOBODY) as orders:
            waiting = asyncio.create_task(orders.push(1))
            await asyncio.sleep(0)
            raise ZeroDivisionError
    with pytest.raises(PushError, match="closed before the record was acknowledged"):
        await waiting


def test_the_sidecar_is_beside_unless_the_environment_says_otherwise() -> None:
    """The address is SIDECAR_ENDPOINT, or else loopback with GRPC_PORT or the default port."""
    assert sidecar_address({}) == "127.0.0.1:9091"
    assert sidecar_address({"GRPC_PORT": "7"}) == "127.0.0.1:7"
    assert sidecar_address({"GRPC_PORT": "tcp://10.0.0.1:1"}) == sidecar_address({})
    assert sidecar_address({"GRPC_PORT": "7", "SIDECAR_ENDPOINT": "a:1"}) == "a:1"


def test_a_function_that_cannot_be_a_push_source_is_refused() -> None:
    """A push source must be an async function that takes `ctx`."""
    with pytest.raises(DefinitionError, match=r"@source.push orders .*async def name\(ctx\)"):

        @source.push
        async def orders(resume) -> None: ...


@pytest.mark.asyncio
async def test_a_push_source_that_fails_begins_again(monkeypatch, caplog) -> None:
    """A push source that raises is logged and restarted."""
    monkeypatch.setattr("conveyor_sdk.handlers.push_source.RESTART_MIN_S", 0.01)
    again = asyncio.Event()
    begun = 0

    @source.push
    async def orders(ctx) -> None:
        nonlocal begun
        begun += 1
        if begun == 1:
            raise ZeroDivisionError("once")
        again.set()

    async with Server([orders]):
        await asyncio.wait_for(again.wait(), 10)
    assert "source orders failed" in caplog.text


class _SlowPipeline(ingress_pb2_grpc.IngressServicer):
    """A fake sidecar that writes records slowly and acknowledges whole batches."""

    def __init__(self, seconds: float) -> None:
        self.written: list[int] = []
        self._seconds = seconds

    async def Push(
        self, requests: AsyncIterator[ingress_pb2.PushRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[ingress_pb2.PushResponse]:
        credit = record_pb2.Credit(records_limit=1_000, bytes_limit=1 << 20)
        yield ingress_pb2.PushResponse(credit=credit)
        async for request in requests:
            for record in request.records:
                await asyncio.sleep(self._seconds)
                self.written.append(int(record.payload))
            if request.sequence:
                yield ingress_pb2.PushResponse(sequence=request.sequence, credit=credit)


@pytest.mark.long
@pytest.mark.asyncio
async def test_what_a_slow_pipeline_does_not_take_in_time_was_never_sent() -> None:
    """A record reported as unsent was not written, so pushing it again is safe."""
    pipeline = _SlowPipeline(0.02)
    server = grpc.aio.server()
    ingress_pb2_grpc.add_IngressServicer_to_server(pipeline, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    failed = []
    try:
        async with PushClient("orders", sidecar=f"127.0.0.1:{port}", patience=4) as orders:
            pushes = [orders.push(number) for number in range(400)]
            for number, error in enumerate(await asyncio.gather(*pushes, return_exceptions=True)):
                if isinstance(error, BaseException):
                    assert isinstance(error, PushError)
                    failed.append((number, error.sent))
    finally:
        await server.stop(None)
    unsent = {number for number, sent in failed if not sent}
    assert len(unsent) > 100
    assert unsent.isdisjoint(pipeline.written)
    assert len(pipeline.written) == len(set(pipeline.written)) == 400 - len(unsent)
    assert len(failed) - len(unsent) <= 32


class _Sidecar(ingress_pb2_grpc.IngressServicer):
    """A fake sidecar that drops its first stream and acknowledges early on the next."""

    def __init__(self) -> None:
        self.streams = 0
        self.received: list[tuple[int, int]] = []
        """The stream number and the value of each record."""

    async def Push(
        self, requests: AsyncIterator[ingress_pb2.PushRequest], context: grpc.aio.ServicerContext
    ) -> AsyncIterator[ingress_pb2.PushResponse]:
        self.streams += 1
        credit = record_pb2.Credit(records_limit=100, bytes_limit=10_000)
        early = 0 if self.streams == 1 else 2
        yield ingress_pb2.PushResponse(sequence=early, credit=credit)
        async for request in requests:
            self.received += [(self.streams, int(record.payload)) for record in request.records]
            if self.streams == 1 and request.sequence == 2:
                return
            if self.streams > 1 and request.sequence:
                yield ingress_pb2.PushResponse(sequence=request.sequence, credit=credit)


@pytest.mark.asyncio
async def test_what_ends_before_it_is_repeated_is_not_repeated() -> None:
    """A record that is acknowledged right after a reconnect is not sent again."""
    server, sidecar = grpc.aio.server(), _Sidecar()
    ingress_pb2_grpc.add_IngressServicer_to_server(sidecar, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with PushClient("orders", sidecar=f"127.0.0.1:{port}", patience=5) as orders:
            first = asyncio.create_task(orders.push(1))
            while not orders._sent:
                await asyncio.sleep(0.001)
            await asyncio.gather(first, orders.push(2))
            await orders.push(3)
    finally:
        await server.stop(None)
    assert sidecar.received == [(1, 1), (1, 2), (2, 1), (2, 3)]
