"""A handler that outlasts its call does not process its records twice."""

from __future__ import annotations

import asyncio
import threading

import grpc
import pytest

from conveyor_sdk import Record, Server, sink, transform
from conveyor_sdk._runtime.late_responses import LateResponses, ThreadCall
from conveyor_sdk.wire import (
    record_pb2,
    sink_pb2,
    sink_pb2_grpc,
    transform_pb2,
    transform_pb2_grpc,
)


def request_of(*numbers, kind=sink_pb2.SinkRequest):
    return kind(
        records=[record_pb2.Record(payload=str(number).encode()) for number in numbers],
        lineage=b"".join(number.to_bytes(16, "big") for number in numbers),
    )


@pytest.fixture
def abandoned(monkeypatch):
    """An event that is set when the server has noticed that a call was cancelled."""
    event, give_up = threading.Event(), ThreadCall.give_up
    monkeypatch.setattr(ThreadCall, "give_up", lambda self: give_up(self) or event.set())
    return event


async def gives_up(call, has_started, abandoned):
    """Cancel a call once its handlers have started; return when the server has noticed."""
    while not has_started():
        await asyncio.sleep(0.01)
    assert call.cancel()
    assert await asyncio.to_thread(abandoned.wait, 60)


@pytest.mark.long
@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("ends", ["before", "after"])
@pytest.mark.asyncio
async def test_what_was_written_late_is_not_written_again(concurrency, ends, abandoned):
    """A record redelivered in another batch, during or after its handler, is written once."""
    entered, release = threading.Event(), threading.Event()
    written = []

    @sink(concurrency=concurrency)
    def slow(value: int):
        entered.set()
        release.wait(20)
        written.append(value)

    async with (
        Server([slow]) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        stub = sink_pb2_grpc.SinkStub(channel)
        await gives_up(stub.Write(request_of(1, 2)), entered.is_set, abandoned)
        if ends == "before":
            release.set()
            while server.workers.busy:
                await asyncio.sleep(0.01)
        again = asyncio.ensure_future(stub.Write(request_of(3, 2, 1), timeout=20))
        await asyncio.sleep(0.2)
        release.set()
        assert not (await again).failures
        assert sorted(written) == [1, 2, 3]


@pytest.mark.asyncio
async def test_what_failed_late_is_tried_again(abandoned):
    """A late failure is retried, and failure indexes refer to the current call."""
    calls = []

    @sink(concurrency=2)
    def flaky(value: int):
        calls.append(value)
        if value == 1:
            abandoned.wait(60)
        if value == 2 and calls.count(2) < 3:
            raise ValueError("not yet")

    async with (
        Server([flaky]) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        stub = sink_pb2_grpc.SinkStub(channel)
        whole = request_of(1, 2)
        await gives_up(stub.Write(whole), lambda: len(calls) == 2, abandoned)
        while server.workers.busy:
            await asyncio.sleep(0.01)
        assert [one.index for one in (await stub.Write(whole, timeout=20)).failures] == [1]
        assert not (await stub.Write(request_of(2), timeout=20)).failures
        assert calls.count(2) == 3


@pytest.mark.asyncio
async def test_late_outputs_of_a_transform_are_sent_when_their_records_come_again(abandoned):
    """Late outputs are sent on redelivery, merged in order with those of new records."""
    calls = []

    @transform
    def spread(value: int):
        calls.append(value)
        if value == 1:
            abandoned.wait(60)
        for number in range(value % 3):
            yield Record(f"{value}.{number}", type="part").to("errors" if number else "")

    async with (
        Server([spread]) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        stub = transform_pb2_grpc.TransformStub(channel)
        kind = transform_pb2.TransformRequest
        await gives_up(stub.Process(request_of(1, 2, 3, kind=kind)), lambda: calls, abandoned)
        while server.workers.busy:
            await asyncio.sleep(0.01)
        answer = await stub.Process(request_of(2, 5, 3, 1, kind=kind), timeout=20)
    assert not answer.failures
    assert sorted(calls) == [1, 2, 3, 5]
    outputs = [one.payload.decode() for one in answer.records]
    assert outputs == ["2.0", "2.1", "5.0", "5.1", "1.0"]
    assert list(answer.parents) == [0, 0, 1, 1, 3]
    assert list(answer.routes) == ["", "errors", "", "errors", ""]


def test_what_is_remembered_has_a_bound(monkeypatch):
    """The oldest late responses are evicted at the record limit and at the byte limit."""
    monkeypatch.setattr("conveyor_sdk._runtime.late_responses.RECORDS_MAX", 3)
    monkeypatch.setattr("conveyor_sdk._runtime.late_responses.BYTES_MAX", 10)
    late = LateResponses()
    late.remember({("s", bytes([n])): b"x" for n in range(5)})
    assert [key[1][0] for key in late.known] == [2, 3, 4]
    late.remember({("s", b"\x09"): b"y" * 9})
    assert [key[1][0] for key in late.known] == [4, 9]
    assert late.take(("s", b"\x09")) == b"y" * 9
    assert late.take(("s", b"\x09")) is None
