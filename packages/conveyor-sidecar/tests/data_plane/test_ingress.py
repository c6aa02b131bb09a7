"""Pushing records with real clients and a real sidecar, including failures."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc
import grpc.aio
import pytest

from conveyor_sdk import PushClient, PushError, PushOutcome, Reject, Server, sink, source
from conveyor_sdk.wire import ingress_pb2, record_pb2
from conveyor_sidecar.data_plane import ingress
from conveyor_sidecar.dead_letters import read_dead_letters

LARGE = [0] * 20_000
SPEC = {"spec": {"source": "orders", "sink": "collect"}}


class Stream:
    """A raw push stream without the SDK, scripted by the test."""

    def __init__(self, call: Any, client_id: str) -> None:
        self.call = call
        self.client_id = client_id
        self.credit = record_pb2.Credit()

    async def push(self, sequence: int, *values: object, **more: Any) -> None:
        records = [record_pb2.Record(payload=str(value).encode()) for value in values]
        request = ingress_pb2.PushRequest(
            source="orders",
            client_id=self.client_id,
            sequence=sequence,
            records=records,
        )
        request.MergeFrom(ingress_pb2.PushRequest(**more))
        with suppress(grpc.aio.AioRpcError):  # A rejection surfaces when the responses are read.
            await self.call.write(request.SerializeToString())

    async def answer(self) -> ingress_pb2.PushResponse:
        """Return the next response to a batch, and record any credit before it."""
        while True:
            data = await self.call.read()
            assert isinstance(data, bytes), await self.call.code()
            response = ingress_pb2.PushResponse.FromString(data)
            self.credit = response.credit
            if response.sequence:
                return response

    async def refusal(self) -> tuple[grpc.StatusCode, str]:
        """Return the status with which the sidecar ends the stream."""
        with pytest.raises(grpc.aio.AioRpcError) as error:
            while isinstance(data := await self.call.read(), bytes):
                self.credit = ingress_pb2.PushResponse.FromString(data).credit
        return error.value.code(), error.value.details() or ""


@asynccontextmanager
async def stream_to(port: int, client_id: str = "app") -> AsyncIterator[Stream]:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = channel.stream_stream("/conveyor.service.v1.Ingress/Push")()
        yield Stream(call, client_id)


@pytest.mark.asyncio
async def test_a_pushed_record_is_written_when_push_returns(
    router, sidecar, free_port, collected
) -> None:
    """Pushing registers the source, and `push` returns only after the sink has written."""
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with PushClient("orders", sidecar=f"127.0.0.1:{free_port}") as orders:
            await orders.push(1)
            assert collected.values == [1]
            await asyncio.gather(*(orders.push(value) for value in range(2, 2000)))
    assert sorted(collected.values) == list(range(1, 2000))
    assert not router.positions


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_client_goes_on_after_its_sidecar_was_killed(
    router, sidecar, free_port, collected
) -> None:
    """The client resends unconfirmed batches, so none is lost but some may be duplicated."""
    collected.gate.clear()
    async with Server([collected.service]) as server:
        running = await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with PushClient("orders", sidecar=f"127.0.0.1:{free_port}") as orders:
            pushes = [asyncio.create_task(orders.push(value)) for value in range(700)]
            await collected.waiting.wait()
            await running.kill()
            collected.gate.set()
            await sidecar("a", server.port, GRPC_PORT=str(free_port))
            await asyncio.gather(*pushes)
    assert set(collected.values) == set(range(700))


@pytest.mark.asyncio
async def test_a_repeated_sequence_is_not_processed_again(
    router, sidecar, free_port, collected
) -> None:
    """A repeated batch is confirmed on the new stream, without being processed again."""
    collected.gate.clear()
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as first:
            await first.push(1, 7)
            await collected.waiting.wait()
        async with stream_to(free_port) as second:
            await second.push(1, 7)
            collected.gate.set()
            assert (await second.answer()).sequence == 1
            async with stream_to(free_port) as third:
                await third.push(1, 7)
                await third.push(2, 8)
                assert [(await third.answer()).sequence for _ in range(2)] == [1, 2]
                code, text = await second.refusal()
                assert code is grpc.StatusCode.ABORTED
                assert "another stream" in text
    assert collected.values == [7, 8]


@pytest.mark.asyncio
async def test_what_cannot_be_taken_is_named_record_by_record(
    router, sidecar, free_port, collected
) -> None:
    """Oversize and malformed records are rejected individually, and the others are written."""
    large = record_pb2.Record(payload=bytes(5 << 20)).SerializeToString()
    field = b"\x12" + bytes([len(large) & 127 | 128, len(large) >> 7 & 127 | 128])
    field += bytes([len(large) >> 14 & 127 | 128, len(large) >> 21]) + large
    request = ingress_pb2.PushRequest(source="orders", client_id="app", sequence=1)
    good = ingress_pb2.PushRequest(records=[record_pb2.Record(payload=b"5")])
    data = request.SerializeToString() + field + b"\x12\x02\xff\xff" + good.SerializeToString()
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as stream:
            await stream.call.write(data)
            answer = await stream.answer()
    assert [failure.index for failure in answer.failures] == [0, 1]
    assert {failure.kind for failure in answer.failures} == {record_pb2.FAILURE_KIND_REJECT}
    assert "the limit is" in answer.failures[0].reason
    assert "not a valid Record" in answer.failures[1].reason
    assert collected.values == [5]


@pytest.mark.asyncio
async def test_a_dead_letter_is_an_end_too(router, sidecar, free_port, tmp_path) -> None:
    """A dead-lettered record is confirmed to the application with that outcome."""

    @sink(name="collect")
    async def collect(value: int) -> None:
        raise Reject("never")

    async with Server([collect]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with PushClient("orders", sidecar=f"127.0.0.1:{free_port}") as orders:
            assert await orders.push(1) is PushOutcome.DEAD_LETTERED
        for _ in range(2):  # the response to a repeated batch is the same
            async with stream_to(free_port) as stream:
                await stream.push(1, "no number")
                assert (await stream.answer()).dead_lettered == [0]
    (letter, _) = read_dead_letters(tmp_path / "a" / "dead-letters" / "default~p")
    assert letter.reason == "never"


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_stuck_sink_stops_the_application(router, sidecar, free_port, collected) -> None:
    """A stuck sink exhausts the credit, and a client that ignores that is rejected."""
    collected.gate.clear()
    limits = {"CONVEYOR_DATA_PLANE__RETAINED_BYTES_MAX": "1MiB"}
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port), **limits)
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with PushClient("orders", sidecar=f"127.0.0.1:{free_port}") as orders:
            pushes = [asyncio.create_task(orders.push(LARGE)) for _ in range(200)]
            await collected.waiting.wait()
            async with stream_to(free_port, "greedy") as greedy:
                refused = asyncio.create_task(greedy.refusal())
                sent = 0
                while not refused.done():
                    sent += 1
                    await greedy.push(sent, *[LARGE] * 30)  # This exceeds a whole window.
                    await asyncio.wait({refused}, timeout=0.5)
                code, text = await refused
                assert "without credit" in text
                assert code is grpc.StatusCode.INVALID_ARGUMENT
                assert sent < 10
            assert not any(push.done() for push in pushes)
            collected.gate.set()
            await asyncio.gather(*pushes)


@pytest.mark.long
@pytest.mark.asyncio
async def test_nobody_reads_the_source(router, sidecar, free_port, monkeypatch, collected) -> None:
    """Pushing to a source that no pipeline reads fails with an explanation."""
    monkeypatch.setattr(ingress, "RUNNING_WITHIN_S", 0.2)
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as stream:
            await stream.push(1, 7, pipeline="shop")
            code, text = await stream.refusal()
        assert code is grpc.StatusCode.NOT_FOUND
        assert "pipeline 'shop' that reads source 'orders' does not run here" in text
        address = f"127.0.0.1:{free_port}"
        async with PushClient("ordres", sidecar=address, patience=1) as ordres:
            with pytest.raises(PushError, match="source 'ordres' does not run here"):
                await ordres.push(1)


@pytest.mark.asyncio
async def test_streams_are_bounded_and_must_make_sense(
    router, sidecar, free_port, collected
) -> None:
    """An excess stream, a missing client ID and a decreasing sequence are each rejected."""
    limits = {"CONVEYOR_DATA_PLANE__CONNECTIONS_MAX": "1"}
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port), **limits)
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as one:
            await one.push(2, 7)
            await one.answer()
            async with stream_to(free_port, "other") as other:
                # No write: gRPC reports INTERNAL if a write races with the rejection.
                code, text = await other.refusal()
                assert (code, "1 push streams" in text) == (
                    grpc.StatusCode.RESOURCE_EXHAUSTED,
                    True,
                )
            await one.push(1, 9)
            code, text = await one.refusal()
            assert (code, "came after 2" in text) == (grpc.StatusCode.INVALID_ARGUMENT, True)
        async with stream_to(free_port, "") as nameless:
            await nameless.push(1, 9)
            assert (await nameless.refusal())[0] is grpc.StatusCode.INVALID_ARGUMENT
    assert collected.values == [7]


@pytest.mark.asyncio
async def test_a_draining_sidecar_answers_what_it_has(
    router, sidecar, free_port, collected
) -> None:
    """A draining sidecar confirms its open batches, and then ends the stream as unavailable."""
    collected.gate.clear()
    async with Server([collected.service]) as server:
        running = await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as stream:
            await stream.push(1, 7)
            await collected.waiting.wait()
            stopping = asyncio.create_task(running.stop())
            await router.until(lambda: router.drained)
            collected.gate.set()
            assert (await stream.answer()).sequence == 1
            code, text = await stream.refusal()
            assert code is grpc.StatusCode.UNAVAILABLE
            assert "is stopping" in text
            await stopping
    assert collected.values == [7]


@pytest.mark.asyncio
async def test_what_comes_while_nobody_takes_it_is_pushed_again(
    router, sidecar, free_port, collected
) -> None:
    """A push to a draining pipeline fails as retryable, and succeeds once it runs again."""
    async with Server([collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        async with stream_to(free_port) as stream:
            await stream.push(1, 7)
            await stream.answer()
            router.phase = "Draining"
            await router.changed()
            await router.until(lambda: router.heartbeats["a"].revision_applied == router.revision)
            await stream.push(2, 8)
            code, text = await stream.refusal()
            assert (code, "retry the push" in text) == (grpc.StatusCode.UNAVAILABLE, True)
        router.phase = "Running"
        await router.changed()
        async with stream_to(free_port) as stream:
            await stream.push(2, 8)
            await stream.answer()
    assert collected.values == [7, 8]


@pytest.mark.asyncio
async def test_every_pipeline_that_reads_the_source_gets_it(
    router, sidecar, free_port, collected
) -> None:
    """A push goes to every pipeline that reads the source, unless the client names one."""
    one, two = collected, type(collected)()
    two.service.name = "other"
    async with Server([one.service, two.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await router.until(lambda: "a" in router.sidecars)
        spec = {"metadata": {"name": "q"}, "spec": {"source": "orders", "sink": "other"}}
        await router.apply(spec)
        address = f"127.0.0.1:{free_port}"
        async with PushClient("orders", sidecar=address, pipeline="q") as orders:
            await orders.push(1)
        async with PushClient("orders", sidecar=address) as orders:
            await orders.push(2)
        assert (one.values, two.values) == ([2], [1, 2])


@pytest.mark.asyncio
async def test_a_push_source_needs_no_address(router, sidecar, free_port, collected) -> None:
    """The sidecar tells a push source where to push, and it may still emit while stopping."""
    emitted = asyncio.Event()

    @source.push
    async def orders(ctx) -> None:
        assert await ctx.emit(1) is PushOutcome.WRITTEN
        emitted.set()
        try:
            await asyncio.Event().wait()
        finally:
            await ctx.emit(2)

    async with Server([orders, collected.service]) as server:
        await sidecar("a", server.port, GRPC_PORT=str(free_port))
        await router.apply(SPEC)
        await asyncio.wait_for(emitted.wait(), 20)
    assert collected.values == [1, 2]
