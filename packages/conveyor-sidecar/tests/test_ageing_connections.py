"""Services that periodically ask for a new connection, as behind a load balancer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from conveyor_sdk.wire import record_pb2, sink_pb2, source_pb2
from conveyor_sidecar.routing.client_pool import MESSAGE_BYTES_MAX
from conveyor_sidecar.routing.stream_clients import StreamClients, chosen

COUNT = 150
AGEING = [("grpc.max_connection_age_ms", 500), ("grpc.max_connection_age_grace_ms", 1_000)]
SERVICE = "conveyor.service.v1."


class Trickle:
    """A plain gRPC source that takes two seconds to send its numbers."""

    def __init__(self) -> None:
        self.streams = 0

    def add(self, server: grpc.aio.Server) -> None:
        read = grpc.stream_stream_rpc_method_handler(
            self._read, source_pb2.ReadRequest.FromString, source_pb2.ReadResponse.SerializeToString
        )
        handler = grpc.method_handlers_generic_handler(SERVICE + "Source", {"Read": read})
        server.add_generic_rpc_handlers((handler,))

    async def _read(
        self, requests: AsyncIterator[source_pb2.ReadRequest], context: object
    ) -> AsyncIterator[source_pb2.ReadResponse]:
        self.streams += 1
        opened, granted = None, False
        while opened is None or not granted:
            request = await anext(requests)
            opened = request.open if request.HasField("open") else opened
            granted |= request.HasField("credit")
        for number in range(int(opened.resume or 0), COUNT):
            batch = source_pb2.SourceBatch(
                partition=opened.partition,
                records=[record_pb2.Record(payload=b"%d" % number)],
                positions=[b"%d" % (number + 1)],
            )
            yield source_pb2.ReadResponse(batch=batch)
            await asyncio.sleep(2 / COUNT)
        yield source_pb2.ReadResponse(finished=source_pb2.Finished(partition=opened.partition))
        async for _ in requests:
            pass


class Unhurried:
    """A plain gRPC sink that has a call in progress most of the time."""

    def __init__(self, *, streams: bool) -> None:
        self.written: list[int] = []
        self._streams = streams

    def add(self, server: grpc.aio.Server) -> None:
        handlers = {"Write": grpc.unary_unary_rpc_method_handler(self._write)}
        if self._streams:
            handlers["WriteStream"] = grpc.stream_stream_rpc_method_handler(self._write_all)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(SERVICE + "Sink", handlers),)
        )

    async def _write(self, data: bytes, context: object) -> bytes:
        request = sink_pb2.SinkRequest.FromString(data)
        self.written.extend(int(record.payload) for record in request.records)
        await asyncio.sleep(0.03)
        return sink_pb2.SinkResponse(batch_id=request.batch_id).SerializeToString()

    async def _write_all(self, requests: AsyncIterator[bytes], context: object):
        async for data in requests:
            yield await self._write(data, context)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("streams", [False, True], ids=["calls", "streams"])
@pytest.mark.parametrize("client", ["true", "false"], ids=["own client", "grpc.aio"])
async def test_a_new_connection_is_no_failure(
    router, sidecar, serve, caplog, streams, client
) -> None:
    """Connection aging causes no warnings and no duplicates."""
    source, sink = Trickle(), Unhurried(streams=streams)
    reads = await serve([SERVICE + "Source"], add=source.add, options=AGEING)
    writes = await serve([SERVICE + "Sink"], add=sink.add, options=AGEING)
    await sidecar("a", reads, CONVEYOR_DATA_PLANE__HTTP2_CLIENT=client)
    await sidecar("b", writes, CONVEYOR_DATA_PLANE__HTTP2_CLIENT=client)
    await router.until(lambda: len(router.sidecars) == 2)
    await router.apply({"spec": {"source": f"source-{reads}", "sink": f"sink-{writes}"}})
    await router.until(
        lambda: router.positions and all(one.finished for one in router.positions.values())
    )
    warned = [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]
    assert source.streams > 1
    assert sorted(sink.written) == list(range(COUNT))
    assert warned == []


@pytest.mark.asyncio
async def test_a_goaway_is_heard_on_the_connection_of_streams_alone(serve) -> None:
    """A GOAWAY on the separate stream connection is detected, and calls in progress continue."""
    sink = Unhurried(streams=True)
    port = await serve(None, add=sink.add, options=[("grpc.max_connection_age_ms", 500)])
    endpoint, path = f"127.0.0.1:{port}", f"/{SERVICE}Sink/WriteStream"
    clients = StreamClients(MESSAGE_BYTES_MAX)
    async with grpc.aio.insecure_channel(endpoint) as channel, asyncio.timeout(10):
        call = await chosen(clients.call(endpoint, channel, path))
        await clients.goaway(endpoint)
        await call.write(sink_pb2.SinkRequest(batch_id=7).SerializeToString())
        assert sink_pb2.SinkResponse.FromString(await call.read()).batch_id == 7
    clients.close(endpoint)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_service_that_takes_no_new_connection_is_worth_a_warning(
    router, sidecar, serve, caplog
) -> None:
    """A service that refuses the new connection is logged as down before any scan notices."""
    source, sink = Trickle(), Unhurried(streams=True)
    reads = await serve([SERVICE + "Source"], add=source.add)
    writes = await serve([SERVICE + "Sink"], add=sink.add)
    await sidecar("a", reads)
    await sidecar("b", writes, CONVEYOR_DISCOVERY__INTERVAL_MS="60000")
    await router.until(lambda: len(router.sidecars) == 2)
    await router.apply({"spec": {"source": f"source-{reads}", "sink": f"sink-{writes}"}})
    said = f"service sink-{writes} at 127.0.0.1:{writes} is down: its connection broke"
    async with asyncio.timeout(10):
        while not sink.written:
            await asyncio.sleep(0.01)
        await serve.servers[writes].stop(5)
        while said not in caplog.messages:
            await asyncio.sleep(0.01)
