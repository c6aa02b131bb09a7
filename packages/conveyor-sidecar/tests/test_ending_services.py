"""Services that stop while they have work finish it, and no record is duplicated."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from conveyor_sdk import Server, sink, source
from conveyor_sdk.wire import sink_pb2

COUNT = 40


def numbers():
    @source(name="numbers", bounded=True)
    async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
        for number in range(resume or 0, COUNT):
            yield number, number + 1

    return numbers


def finished(router):
    return lambda: bool(router.positions) and all(p.finished for p in router.positions.values())


def document(name: str) -> dict[str, object]:
    return {
        "spec": {
            "stages": [
                {"id": "numbers", "source": "numbers"},
                {"id": "write", "sink": name, "batch": {"records": 10}},
            ]
        }
    }


class PlainSink:
    """A plain gRPC sink whose calls wait for a gate."""

    def __init__(self, *, streams: bool) -> None:
        self.written: list[bytes] = []
        self.entered = asyncio.Event()
        self.gate = asyncio.Event()
        self._streams = streams

    def add(self, server: grpc.aio.Server) -> None:
        handlers = {"Write": grpc.unary_unary_rpc_method_handler(self._write)}
        if self._streams:
            handlers["WriteStream"] = grpc.stream_stream_rpc_method_handler(self._write_all)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", handlers),)
        )

    async def _write(self, data: bytes, context: object) -> bytes:
        request = sink_pb2.SinkRequest.FromString(data)
        self.entered.set()
        await self.gate.wait()
        self.written.extend(record.payload for record in request.records)
        return sink_pb2.SinkResponse(batch_id=request.batch_id).SerializeToString()

    async def _write_all(self, requests: AsyncIterator[bytes], context: object):
        async for data in requests:
            yield await self._write(data, context)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("streams", [False, True])
async def test_a_plain_service_finishes_behind_its_closed_port(
    router, sidecar, serve, streams
) -> None:
    """A stopping service stays registered until its call ends, although its port is closed.

    The server does not have to wait for its whole grace period.
    """
    service = PlainSink(streams=streams)
    port = await serve(["conveyor.service.v1.Sink"], add=service.add)
    async with Server([numbers()]) as one:
        await sidecar("a", one.port)
        await sidecar("b", port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document(f"sink-{port}"))
        await asyncio.wait_for(service.entered.wait(), 10)
        stopping = asyncio.create_task(serve.servers[port].stop(60))
        await asyncio.sleep(0.5)  # This covers several scans.
        assert router.sidecars["b"].services
        assert not stopping.done()
        service.gate.set()
        await asyncio.wait_for(stopping, 10)
        await router.until(lambda: not router.sidecars["b"].services)
        assert 0 < len(service.written) < COUNT
        await serve(["conveyor.service.v1.Sink"], add=service.add, port=port)
        await router.until(finished(router))
    assert sorted(service.written, key=int) == [b"%d" % number for number in range(COUNT)]


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_service_that_never_ends_is_given_up(router, sidecar, serve, caplog) -> None:
    """A service that never finishes stays registered only until the drain timeout."""
    service = PlainSink(streams=False)
    port = await serve(["conveyor.service.v1.Sink"], add=service.add)
    async with Server([numbers()]) as one:
        await sidecar("a", one.port)
        await sidecar("b", port, CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS="500")
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document(f"sink-{port}"))
        await asyncio.wait_for(service.entered.wait(), 10)
        stopping = asyncio.create_task(serve.servers[port].stop(60))
        await router.until(lambda: not router.sidecars["b"].services)
        assert any("its unfinished records will be redelivered" in line for line in caplog.messages)
        service.gate.set()
        await asyncio.wait_for(stopping, 10)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_sidecar_that_stops_ends_the_calls_of_its_services(router, sidecar) -> None:
    """A sidecar deregisters only after its calls end, and senders keep the unstarted records."""
    written: list[int] = []
    entered, gate = asyncio.Event(), asyncio.Event()

    @sink(name="slow", batch=10)
    async def slow(values: list[int]) -> None:
        entered.set()
        await gate.wait()
        written.extend(values)

    async with Server([numbers()]) as one, Server([slow]) as two:
        await sidecar("a", one.port)
        second = await sidecar("b", two.port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document("slow"))
        await asyncio.wait_for(entered.wait(), 10)
        stopping = asyncio.create_task(second.stop())
        async with asyncio.timeout(60):
            while not router.drained:
                await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)
        assert (router.drained, router.left) == (["b"], [])
        gate.set()
        await asyncio.wait_for(stopping, 10)
        assert router.drained == router.left == ["b"]
        await sidecar("b", two.port)
        await router.until(finished(router))
    assert sorted(written) == list(range(COUNT))


@pytest.mark.long
@pytest.mark.asyncio
async def test_service_and_sidecar_stop_at_once(router, sidecar) -> None:
    """If Ctrl-C reaches both, the open call completes, and neither waits for unstarted records."""
    written: list[int] = []
    entered, gate = asyncio.Event(), asyncio.Event()

    @sink(name="slow", batch=10)
    async def slow(values: list[int]) -> None:
        entered.set()
        await gate.wait()
        written.extend(values)

    async with Server([numbers()]) as one:
        await sidecar("a", one.port)
        async with Server([slow]) as two:
            second = await sidecar("b", two.port, CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS="60000")
            await router.until(lambda: len(router.sidecars) == 2)
            await router.apply(document("slow"))
            await asyncio.wait_for(entered.wait(), 10)
            both = asyncio.gather(two.close(20), second.stop())
            await asyncio.sleep(0.3)
            gate.set()
            await asyncio.wait_for(both, 10)
        assert len(written) < COUNT
        async with Server([slow], ports=[two.port]):
            await sidecar("b", two.port)
            await router.until(finished(router))
    assert sorted(written) == list(range(COUNT))


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_sidecar_does_not_wait_for_ever_for_an_answer(router, sidecar, caplog) -> None:
    """After the drain timeout, a sidecar logs each stage's open records and what happens to
    them.
    """
    entered, gate = asyncio.Event(), asyncio.Event()

    @sink(name="silent")
    async def silent(value: int) -> None:
        entered.set()
        await gate.wait()

    async with Server([numbers()]) as one, Server([silent]) as two:
        await sidecar("a", one.port, CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS="500")
        second = await sidecar("b", two.port, CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS="500")
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document("silent"))
        await asyncio.wait_for(entered.wait(), 10)
        await asyncio.wait_for(second.stop(), 5)
        gate.set()
    (left,) = [line for line in caplog.messages if "stage write" in line]
    assert left.startswith("not drained within 0.5 s: stage write of default/p has 2 calls with")
    assert left.endswith("their records will be redelivered")


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_sidecar_stops_without_routers(router, sidecar, serve, caplog) -> None:
    """A sidecar that cannot commit logs how many records will be read again."""
    written: list[int] = []

    @sink(name="quick")
    async def quick(values: list[int]) -> None:
        written.extend(values)

    async with Server([numbers(), quick]) as one:
        only = await sidecar("a", one.port, CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS="500")
        await router.until(lambda: router.sidecars)
        router.commit_failures = 10_000
        await router.apply(document("quick"))
        async with asyncio.timeout(10):
            while len(written) < COUNT:
                await asyncio.sleep(0.01)
        await serve.servers[router.port].stop(0)
        await asyncio.wait_for(only.stop(), 10)
    assert any(f"{COUNT} acknowledged records whose position" in s for s in caplog.messages)


@pytest.mark.long
@pytest.mark.asyncio
async def test_when_everything_stops_nobody_waits_for_the_others(router, sidecar, caplog) -> None:
    """A producer whose consumer has stopped logs its remaining records and stops too."""
    entered = asyncio.Event()

    @sink(name="slow")
    async def slow(value: int) -> None:
        entered.set()
        await asyncio.sleep(0.1)

    async with Server([numbers()]) as one, Server([slow]) as two:
        patient = {"CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS": "60000"}
        sidecars = [
            await sidecar("a", one.port, **patient),
            await sidecar("b", two.port, **patient),
        ]
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document("slow"))
        await asyncio.wait_for(entered.wait(), 10)
        await asyncio.wait_for(asyncio.gather(*[one.stop() for one in sidecars]), 15)
    assert any(
        "no consumer is available for the remaining records: stage numbers" in s
        for s in caplog.messages
    )


@pytest.mark.asyncio
async def test_a_sidecar_that_stops_while_it_registers_is_not_left_behind(router, sidecar) -> None:
    """A sidecar that stops while registering still deregisters, instead of waiting for expiry."""
    async with Server([numbers()]) as one:
        async with router._changed:  # This holds back the response.
            only = await sidecar("a", one.port)
            async with asyncio.timeout(10):
                while not router.sidecars:
                    await asyncio.sleep(0.01)
            only.stopping.set()
            await asyncio.sleep(0.1)
        await asyncio.wait_for(only.task, 10)
    assert router.left == ["a"]
    assert not router.sidecars
