"""A real server on a real port, with a client that plays the sidecar's part."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from conveyor_sdk import ServeError, Server, sink, source, transform
from conveyor_sdk.process.ports import candidate_ports, is_free
from conveyor_sdk.wire import (
    info_pb2,
    info_pb2_grpc,
    record_pb2,
    sink_pb2,
    sink_pb2_grpc,
    source_pb2,
    source_pb2_grpc,
    transform_pb2,
    transform_pb2_grpc,
)


@contextlib.asynccontextmanager
async def served(*services, drain=5.0):
    """Serve on a free port; yield the server and a channel to it."""
    async with (
        Server(services, drain=drain) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        yield server, channel


def named(word, **options):
    """Return a service with a simple handler."""

    async def reads(resume):
        for number in range(resume or 0, 5):
            yield number, number

    if word == "source":
        return source(name="numbers", bounded=True, stable_offsets=True)(reads)
    if word == "sink":
        return sink(name="kept", **options)(lambda value: None)
    return transform(name="doubled", **options)(lambda value: value * 2)


def request_of(*values, service="", batch_id=0):
    records = [record_pb2.Record(payload=str(value).encode()) for value in values]
    call = record_pb2.Call(service=service)
    return transform_pb2.TransformRequest(call=call, records=records, batch_id=batch_id)


@pytest.mark.asyncio
async def test_describe_and_reflection_say_the_same_and_no_more():
    """Describe and reflection list only the services that are implemented."""
    async with served(named("transform"), named("sink")) as (_, channel):
        described = await info_pb2_grpc.ServiceInfoStub(channel).Describe(
            info_pb2.DescribeRequest(), timeout=5
        )
        assert [(s.name, s.kind) for s in described.services] == [
            ("doubled", info_pb2.KIND_TRANSFORM),
            ("kept", info_pb2.KIND_SINK),
        ]
        assert described.sdk.startswith("conveyor-sdk-python/")
        stub = reflection_pb2_grpc.ServerReflectionStub(channel)
        call = stub.ServerReflectionInfo(timeout=5)
        await call.write(reflection_pb2.ServerReflectionRequest(list_services=""))
        listed = {s.name for s in (await call.read()).list_services_response.service}
        assert listed == {
            "conveyor.service.v1.Transform",
            "conveyor.service.v1.Sink",
            "conveyor.service.v1.ServiceInfo",
            "conveyor.service.v1.ServiceLogs",
            "grpc.health.v1.Health",
            "grpc.reflection.v1alpha.ServerReflection",
        }
        await call.done_writing()
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            read = source_pb2_grpc.SourceStub(channel).Read(timeout=5)
            await read.write(source_pb2.ReadRequest())
            await read.read()
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.asyncio
async def test_unary_and_streamed_calls():
    """One process serves several services over unary and streaming calls."""
    tripled = transform(name="tripled")(lambda value: value * 3)
    async with served(named("transform"), tripled, named("sink")) as (_, channel):
        stub = transform_pb2_grpc.TransformStub(channel)
        answer = await stub.Process(request_of(1, 2, service="doubled"), timeout=5)
        assert [r.payload for r in answer.records] == [b"2", b"4"]
        stream = stub.ProcessStream(timeout=5)
        for number in range(1, 101):
            await stream.write(request_of(number, service="tripled", batch_id=number))
        await stream.done_writing()
        answers = {a.batch_id: a.records[0].payload async for a in stream}
        assert answers == {n: str(3 * n).encode() for n in range(1, 101)}
        written = await sink_pb2_grpc.SinkStub(channel).Write(sink_pb2.SinkRequest(), timeout=5)
        assert not written.failures


@pytest.mark.asyncio
async def test_a_streamed_handler_that_cancels_its_own_task_fails_one_record():
    """The stream survives a handler that cancels its own task, as timeout libraries do."""

    @transform
    async def impatient(value: int) -> int:
        if value % 2:
            asyncio.current_task().cancel()
            await asyncio.sleep(60)
        return value

    async with served(impatient) as (_, channel):
        stream = transform_pb2_grpc.TransformStub(channel).ProcessStream(timeout=5)
        for batch_id in (1, 2):
            await stream.write(request_of(0, 1, 2, 3, 4, batch_id=batch_id))
            answer = await stream.read()
            assert answer.batch_id == batch_id
            assert [one.index for one in answer.failures] == [1, 3]
        await stream.done_writing()


@pytest.mark.asyncio
@pytest.mark.parametrize("by", ["the sidecar", "a request that makes no sense"])
async def test_a_stream_that_ends_begins_no_further_record(by):
    """A handler that is cancelled with its stream is not treated as a failed record."""
    entered, left = asyncio.Queue(), asyncio.Event()

    @transform
    async def endless(value: int) -> None:
        entered.put_nowait(value)
        try:
            await asyncio.Event().wait()
        finally:
            left.set()

    async with served(endless) as (_, channel), asyncio.timeout(10):
        stream = transform_pb2_grpc.TransformStub(channel).ProcessStream()
        await stream.write(request_of(7, 8, batch_id=1))
        assert await entered.get() == 7
        if by == "the sidecar":
            stream.cancel()
        else:
            await stream.write(request_of(9, service="another", batch_id=2))
            assert await stream.code() is grpc.StatusCode.UNIMPLEMENTED
        await left.wait()
        assert entered.empty()


@pytest.mark.asyncio
async def test_calls_that_make_no_sense_are_refused():
    """An unknown service is UNIMPLEMENTED, and malformed record IDs are INVALID_ARGUMENT."""
    tripled = transform(name="tripled")(lambda value: value * 3)
    async with served(named("transform"), tripled) as (_, channel):
        stub = transform_pb2_grpc.TransformStub(channel)
        for service in ("other", ""):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Process(request_of(1, service=service), timeout=5)
            assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
            assert "it has: doubled, tripled" in caught.value.details()
        wrong = request_of(1, service="doubled")
        wrong.lineage = b"short"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.Process(wrong, timeout=5)
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        stream = stub.ProcessStream(timeout=5)
        await stream.write(request_of(1, service="other"))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stream.read()
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.asyncio
async def test_a_source_over_the_wire():
    """After open and credit, a source sends a batch and Finished, and the stream closes."""
    async with served(named("source")) as (_, channel):
        stream = source_pb2_grpc.SourceStub(channel).Read(timeout=5)
        opening = source_pb2.OpenPartition(partition="0", resume=(2).to_bytes(8, "big"))
        call = record_pb2.Call(service="numbers")
        await stream.write(source_pb2.ReadRequest(open=opening, call=call))
        credit = record_pb2.Credit(records_limit=100, bytes_limit=10**6)
        await stream.write(source_pb2.ReadRequest(credit=credit))
        assert [r.payload for r in (await stream.read()).batch.records] == [b"2", b"3", b"4"]
        assert (await stream.read()).finished.partition == "0"
        await stream.done_writing()
        assert await stream.read() is grpc.aio.EOF


@pytest.mark.asyncio
async def test_a_blocking_handler_does_not_block_the_process():
    """Health checks and Describe respond while a handler blocks and other calls queue."""
    release = threading.Event()
    inside = []

    @transform(name="blocking")
    def blocking(value, ctx):
        inside.append(ctx.traceparent)
        release.wait(20)
        inside.pop()
        return len(inside)

    async with served(blocking) as (server, channel):
        stub = transform_pb2_grpc.TransformStub(channel)
        metadata = (("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),)
        calls = [
            asyncio.ensure_future(stub.Process(request_of(1), timeout=20, metadata=metadata))
            for _ in range(3)
        ]
        while not inside:
            await asyncio.sleep(0)
        health = health_pb2_grpc.HealthStub(channel)
        for name in ("", "conveyor.service.v1.Transform"):
            status = await health.Check(health_pb2.HealthCheckRequest(service=name), timeout=5)
            assert status.status == health_pb2.HealthCheckResponse.SERVING
        await info_pb2_grpc.ServiceInfoStub(channel).Describe(info_pb2.DescribeRequest(), timeout=5)
        assert [len(inside), server.workers.busy] == [1, 1]
        assert inside[0].startswith("00-0af7")
        release.set()
        for answer in await asyncio.gather(*calls):
            assert answer.records[0].payload == b"0"


@pytest.mark.asyncio
async def test_a_call_that_is_given_up_keeps_its_place_until_it_returns():
    """A handler declared for one call at a time is never entered twice."""
    release = threading.Event()
    entered = []

    @sink(name="stuck")
    def stuck(value):
        entered.append(value)
        release.wait(20)

    async with served(stuck) as (server, channel):
        stub = sink_pb2_grpc.SinkStub(channel)
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b"1")])
        abandoned = stub.Write(request, timeout=20)
        while not entered:
            await asyncio.sleep(0.01)
        assert abandoned.cancel()
        again = asyncio.ensure_future(stub.Write(request, timeout=20))
        health = health_pb2_grpc.HealthStub(channel)
        await health.Check(health_pb2.HealthCheckRequest(), timeout=5)
        assert (len(entered), server.workers.busy) == (1, 1)
        release.set()
        assert not (await again).failures
        assert len(entered) == 2


@pytest.mark.long
@pytest.mark.asyncio
async def test_closing_finishes_calls_and_leaves_streams():
    """On close, calls complete, streams end with UNAVAILABLE and generators are closed."""
    release = threading.Event()
    inside = []
    closed = asyncio.Event()

    @transform(name="slow", concurrency=2)
    def slow(value):
        inside.append(value)
        release.wait(20)
        return value

    @source(name="endless")
    async def endless(resume):
        try:
            while True:
                yield 1, 1
                await asyncio.sleep(0)
        finally:
            closed.set()

    async with served(slow, endless, drain=20) as (server, channel):
        read = source_pb2_grpc.SourceStub(channel).Read(timeout=20)
        opening = source_pb2.OpenPartition(partition="0")
        await read.write(source_pb2.ReadRequest(open=opening))
        credit = record_pb2.Credit(records_limit=1, bytes_limit=10**6)
        await read.write(source_pb2.ReadRequest(credit=credit))
        assert (await read.read()).HasField("batch")
        stub = transform_pb2_grpc.TransformStub(channel)
        unary = asyncio.ensure_future(stub.Process(request_of(1), timeout=20))
        stream = stub.ProcessStream(timeout=20)
        await stream.write(request_of(2, batch_id=7))
        idle = source_pb2_grpc.SourceStub(channel).Read(timeout=20)
        while len(inside) < 2:
            await asyncio.sleep(0)
        closing = asyncio.create_task(server.close(20))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await read.read()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        assert "shutting down" in caught.value.details()
        await asyncio.wait_for(closed.wait(), 10)
        assert not unary.done()
        release.set()
        assert (await unary).records[0].payload == b"1"
        assert (await stream.read()).batch_id == 7
        for left in (stream, idle):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await left.read()
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        await closing


@pytest.mark.asyncio
async def test_a_taken_port_is_an_error_with_a_remedy():
    """A server shares its port neither with another listener nor with a second server."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert not is_free("127.0.0.1", port)
        with pytest.raises(ServeError, match=f"port {port} of 127.0.0.1 is in use.*set PORT"):
            async with Server([named("sink")], ports=[port]):
                pass
        async with Server([named("sink")], ports=[port, 0]) as server:
            assert server.port != port
            with pytest.raises(ServeError, match=rf"all ports from {port} to {server.port}"):
                async with Server([named("sink")], ports=[port, server.port]):
                    pass


def test_what_cannot_be_served_is_said():
    """A server rejects an empty list of services and two services with the same name."""
    with pytest.raises(ServeError, match="nothing to serve"):
        Server([])
    one, two = named("sink"), named("sink")
    with pytest.raises(ServeError, match="two sinks are named 'kept'"):
        Server([one, two])
    Server([one, one, named("transform")])


def test_ports_come_from_the_environment():
    """PORT overrides the discovery range, and invalid values are reported."""
    assert candidate_ports({}) == list(range(50051, 50061))
    assert candidate_ports({"PORT": "7000"}) == [7000]
    assert candidate_ports({"PORT": ""}) == list(range(50051, 50061))
    assert candidate_ports({"DISCOVERY_START_PORT": "1", "DISCOVERY_END_PORT": "2"}) == [1, 2]
    service = {"DISCOVERY_START_PORT": "tcp://10.0.0.1:1"}  # Kubernetes may set this name.
    assert candidate_ports(service) == candidate_ports({})
    for environ, why in (
        ({"PORT": "http"}, "PORT='http' is not a port"),
        ({"PORT": "70000"}, "is not a port"),
        ({"DISCOVERY_START_PORT": "5", "DISCOVERY_END_PORT": "4"}, "not a range"),
        ({"DISCOVERY_START_PORT": "1", "DISCOVERY_END_PORT": "2000"}, "not a range"),
    ):
        with pytest.raises(ServeError, match=why):
            candidate_ports(environ)
    with pytest.raises(ServeError, match=r"cannot listen on 192\.0\.2\.1"):
        is_free("192.0.2.1", 0)


@pytest.mark.asyncio
async def test_a_service_that_cannot_be_described_costs_the_others_nothing():
    """If listing partitions hangs or fails, Describe uses the last list or omits the source."""
    known = asyncio.Event()

    async def partitions():
        await known.wait()
        if len(asked) > 2:
            raise OSError("away")
        return ["a", "b"]

    @source(partitions=partitions)
    async def slow(partition, resume):
        yield 1, 1

    @sink
    def quick(value): ...

    asked = []
    async with served(slow, quick) as (_, channel):
        for _ in range(4):
            stub = info_pb2_grpc.ServiceInfoStub(channel)
            said = await stub.Describe(info_pb2.DescribeRequest(), timeout=30)
            asked.append({one.name: list(one.partitions) for one in said.services})
            known.set()
    assert asked == [{"quick": []}, *[{"slow": ["a", "b"], "quick": []}] * 3]
