"""Stream connections to SDK servers, and their absence for other servers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_sdk import Server, transform
from conveyor_sdk._runtime.streams.call_sessions import CallSession
from conveyor_sdk.carrier import StreamLimits
from conveyor_sdk.carrier.exchange import PROCESS_METHOD
from conveyor_sdk.wire import info_pb2, record_pb2, transform_pb2
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.routing.services.call_failures import Status
from conveyor_sidecar.routing.services.service_connection import ConnectionLost
from conveyor_sidecar.routing.services.service_connections import ServiceConnections

REQUEST = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"1")])


@transform
async def patient(value: int) -> int:
    if value < 0:
        await asyncio.get_running_loop().create_future()  # This never completes.
    return value + 1


@pytest_asyncio.fixture
async def lines() -> AsyncIterator[ServiceConnections]:
    """Yield connections that use their own client pool."""
    pool = ClientPool()
    made = ServiceConnections(pool, StreamLimits())
    yield made
    await made.close()
    await pool.close()


@pytest.mark.asyncio
async def test_one_request_is_asked_over_a_line(lines: ServiceConnections) -> None:
    """Responses, errors and deadlines behave as in gRPC."""
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        line = lines.line(endpoint)
        data = await line.ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        answer = transform_pb2.TransformResponse.FromString(data)
        assert [record.payload for record in answer.records] == [b"2"]
        for method, payload, patience_s, code in (
            ("/conveyor.service.v1.Lookup/Find", b"1", 10, "UNIMPLEMENTED"),
            (PROCESS_METHOD, b"-1", 0.01, "DEADLINE_EXCEEDED"),
        ):
            request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=payload)])
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await line.ask(method, request.SerializeToString(), patience_s)
            assert caught.value.code() is grpc.StatusCode[code]


@pytest.mark.asyncio
async def test_the_stream_transport_carries_the_error_code(lines: ServiceConnections) -> None:
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        request = transform_pb2.TransformRequest(call=record_pb2.Call(service="absent"))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await lines.line(endpoint).ask(PROCESS_METHOD, request.SerializeToString(), 30)
    assert Status.of(caught.value).error_code == "unknown-service"


@pytest.mark.asyncio
async def test_a_service_of_another_kind_has_no_line(lines: ServiceConnections, serve) -> None:
    """A service that offers no stream transport uses gRPC, which does not count as a fallback."""
    described = info_pb2.ServiceDescription(name="x", kind=info_pb2.KIND_TRANSFORM)
    for described_as in ([described], None):
        endpoint = f"127.0.0.1:{await serve([], described_as)}"
        await lines.open(endpoint)
        assert lines.line(endpoint) is None
    assert lines.statistics() == {"services_streamed": 0, "services_fallbacks_total": 0}


@pytest.mark.asyncio
async def test_calls_end_with_the_process_and_its_successor_has_a_line_of_its_own(
    lines: ServiceConnections,
) -> None:
    """Calls fail when their process exits, and its successor gets a new connection."""
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"-1")])
        first = lines.line(endpoint)
        asked = asyncio.create_task(first.ask(PROCESS_METHOD, request.SerializeToString(), 10))
        while not server._streams.tasks:
            await asyncio.sleep(0.001)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await asked
    assert caught.value.code() is grpc.StatusCode.CANCELLED
    assert lines.line(endpoint) is None
    # A later call on the old connection fails too.
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await first.ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
    assert caught.value.code() is grpc.StatusCode.CANCELLED
    async with Server([patient], ports=[server.port], drain=0):
        await lines.open(endpoint)
        data = await lines.line(endpoint).ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        assert transform_pb2.TransformResponse.FromString(data).records[0].payload == b"2"


@pytest.mark.asyncio
async def test_a_process_whose_handler_blocks_keeps_its_line() -> None:
    """A blocked process keeps its connection without keepalives; only call timeouts apply."""
    pool = ClientPool()
    lines = ServiceConnections(pool, StreamLimits(alive_s=0.01, silence_s=0.03))
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        (there,) = server._streams._listener._streams
        there._timer.cancel()  # Simulate a blocked event loop.
        here = lines._streams[endpoint]
        async with asyncio.timeout(10):
            while here._silences < 10 and not here._closed.done():
                await asyncio.sleep(0.001)
        data = await lines.line(endpoint).ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        assert transform_pb2.TransformResponse.FromString(data).records[0].payload == b"2"
        await lines.close()
    await pool.close()


@pytest.mark.asyncio
async def test_a_message_that_is_too_large_costs_its_own_call_only(monkeypatch) -> None:
    """An oversize request or response fails its call, and the connection stays open."""

    @transform
    def sized(value: int) -> str:
        return "x" * value

    pool = ClientPool()
    lines = ServiceConnections(pool, StreamLimits(message_bytes_max=4_096))
    async with Server([sized], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        line = lines.line(endpoint)
        for payload, takes in ((b"5000", 4_096), (b"1", 10)):
            monkeypatch.setattr(lines._streams[endpoint], "takes_bytes_max", takes)
            request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=payload)])
            with pytest.raises(grpc.aio.AioRpcError, match="message larger than max") as caught:
                await line.ask(PROCESS_METHOD, request.SerializeToString(), 10)
            assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        monkeypatch.undo()
        await line.ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        assert lines.line(endpoint) is line
        await lines.close()
    await pool.close()


@pytest.mark.asyncio
async def test_a_line_that_this_side_ends_is_no_death_of_the_process(
    lines: ServiceConnections,
) -> None:
    """A connection that the sidecar closes is no crash, or its records would be quarantined."""
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"-1")])
        line = lines.line(endpoint)
        asked = asyncio.create_task(line.ask(PROCESS_METHOD, request.SerializeToString(), 10))
        await asyncio.sleep(0)
        (there,) = server._streams._listener._streams
        there.send(b"nonsense")
        with pytest.raises(grpc.aio.AioRpcError, match="shorter than its head") as caught:
            await asked
        assert caught.value.code() is grpc.StatusCode.UNKNOWN


@pytest.mark.asyncio
async def test_a_line_from_before_its_process_was_connected_anew_is_replaced(
    lines: ServiceConnections,
) -> None:
    """A suspect connection is replaced, since a forked worker may hold it open after a crash."""
    async with Server([patient], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        first = lines.line(endpoint)
        request = transform_pb2.TransformRequest(records=[record_pb2.Record(payload=b"-1")])
        asked = asyncio.create_task(first.ask(PROCESS_METHOD, request.SerializeToString(), 10))
        lines.doubt(endpoint)
        data = await first.ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        assert transform_pb2.TransformResponse.FromString(data).records[0].payload == b"2"
        server._streams._listener._server.close()  # Simulate the exit of the process.
        lines._dialer._limits = None
        await lines.open(endpoint)
        with pytest.raises(ConnectionLost):
            await asked
        assert lines.line(endpoint) is None


class Counted:
    """A transform that records its runs, and responds once its gate is open."""

    def __init__(self) -> None:
        self.runs: list[int] = []
        self.begun, self.gate = asyncio.Event(), asyncio.Event()

        @transform(name="counted")
        async def counted(value: int) -> int:
            self.runs.append(value)
            self.begun.set()
            await self.gate.wait()
            return value + 1

        self.service = counted


@pytest.mark.asyncio
@pytest.mark.parametrize("moment", ["in the handler", "answered", "not come", "reconnected"])
async def test_a_connection_that_breaks_makes_no_handler_run_twice(
    lines: ServiceConnections, moment: str
) -> None:
    """A call survives a broken connection at any stage, and its handler runs only once."""
    counted = Counted()
    async with Server([counted.service], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        here, (there,) = lines._streams[endpoint], server._streams._listener._streams
        if moment == "not come":
            there._transport.pause_reading()
        elif moment == "answered":
            here._transport.pause_reading()
            counted.gate.set()
        line = lines.line(endpoint)
        request = REQUEST.SerializeToString()
        asked = asyncio.create_task(line.ask(PROCESS_METHOD, request, 10))
        await asyncio.sleep(0)
        if moment != "not come":
            await counted.begun.wait()
        while moment == "answered" and server._streams.tasks:
            await asyncio.sleep(0.001)
        assert not asked.done()
        if moment == "reconnected":
            lines.doubt(endpoint)
            await lines.open(endpoint)
            assert lines.line(endpoint) not in (None, line)
        else:
            here._transport.abort()
        await here.closed()
        counted.gate.set()
        answer = transform_pb2.TransformResponse.FromString(await asked)
        assert answer.records[0].payload == b"2"
        assert counted.runs == [1]


@pytest.mark.asyncio
async def test_a_call_that_breaks_each_connection_ends(
    lines: ServiceConnections, monkeypatch
) -> None:
    """A call that breaks every connection eventually fails instead of being resent forever."""
    counted = Counted()
    async with Server([counted.service], drain=0) as server:
        endpoint = f"127.0.0.1:{server.port}"
        await lines.open(endpoint)
        asked = lines.line(endpoint).ask(PROCESS_METHOD, REQUEST.SerializeToString(), 10)
        asked = asyncio.create_task(asked)
        await counted.begun.wait()
        monkeypatch.setattr(CallSession, "receive", lambda session, _: session._stream.abort("x"))
        lines._streams[endpoint]._transport.abort()
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await asked
        assert caught.value.code() is grpc.StatusCode.UNKNOWN
