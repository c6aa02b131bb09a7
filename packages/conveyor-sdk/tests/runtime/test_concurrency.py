"""Concurrent handlers and call deadlines, with a real server and real calls."""

import asyncio
import threading
import time
from collections import Counter
from types import SimpleNamespace

import grpc
import pytest

from conveyor_sdk import Record, Server, lookup, sink, transform
from conveyor_sdk._runtime import handler_slots
from conveyor_sdk.handlers.calls import call_time
from conveyor_sdk.wire import lookup_pb2, record_pb2, sink_pb2, transform_pb2

NOT_BEGUN = record_pb2.FAILURE_KIND_NOT_BEGUN


async def ask(service, request, answer, path):
    async with Server([service]) as server:
        return await call(server, request, answer, path)


async def call(server, request, answer, path):
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        method = channel.unary_unary(
            f"/conveyor.service.v1.{path}", type(request).SerializeToString, answer.FromString
        )
        return await method(request)


def write(service, request):
    return ask(service, request, sink_pb2.SinkResponse, "Sink/Write")


def records(count, **fields):
    return [record_pb2.Record(payload=str(number).encode(), **fields) for number in range(count)]


@pytest.fixture
def clock(monkeypatch):
    """The time of calls and handler slots, which passes only when the test changes `now`."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    for module in (call_time, handler_slots):
        monkeypatch.setattr(module, "time", clock)
    return clock


class Gauge:
    """Counts concurrent handlers and the calls for each value.

    Handlers pass in groups, so a test fails unless that many run at once from start to end.
    """

    def __init__(self, group: int) -> None:
        self._group = threading.Barrier(group, timeout=30)
        self._lock = threading.Lock()
        self.inside = self.most = 0
        self.values: Counter[int] = Counter()

    def __call__(self, value: int) -> None:
        with self._lock:
            self.inside += 1
            self.most = max(self.most, self.inside)
            self.values[value] += 1
        self._group.wait()
        time.sleep(0.02)  # lets a surplus handler enter
        with self._lock:
            self.inside -= 1


@pytest.mark.asyncio
async def test_a_call_with_many_records_runs_as_many_handlers_as_declared():
    """One large call runs exactly `concurrency` handlers at once."""
    gauge = Gauge(10)

    @sink(concurrency=10)
    def store(value: int) -> None:
        gauge(value)
        if value % 7 == 3:
            raise ValueError(value)

    answer = await write(store, sink_pb2.SinkRequest(records=records(60), batch_id=4))
    assert gauge.most == 10
    assert gauge.values == Counter(range(60))
    assert sorted(one.index for one in answer.failures) == list(range(3, 60, 7))
    assert {f"ValueError: {one.index}" for one in answer.failures} == {
        one.reason for one in answer.failures
    }
    assert answer.batch_id == 4


@pytest.mark.asyncio
async def test_records_of_one_turn_are_never_handled_side_by_side():
    """An ordered edge stays ordered with concurrent handlers."""
    order: dict[int, list[int]] = {0: [], 1: [], 2: []}

    @sink(concurrency=8)
    async def store(value: int) -> None:
        await asyncio.sleep(0.001 * (30 - value))
        order[value % 3].append(value)

    request = sink_pb2.SinkRequest(records=records(30), turns=[n % 3 for n in range(30)])
    assert not (await write(store, request)).failures
    assert order == {turn: list(range(turn, 30, 3)) for turn in range(3)}


@pytest.mark.asyncio
async def test_outputs_keep_the_order_of_their_inputs():
    """Outputs, routes and failures match their inputs whichever handler finishes first."""

    @transform(concurrency=5)
    async def spread(value: int):
        await asyncio.sleep(0.001 * (value % 5))
        if value == 11:
            raise ValueError("eleven")
        for _ in range(value % 3):
            yield Record(value).to("big" if value > 20 else "")

    request = transform_pb2.TransformRequest(records=records(41), batch_id=9)
    answer = await ask(spread, request, transform_pb2.TransformResponse, "Transform/Process")
    expected = [n for n in range(41) if n != 11 for _ in range(n % 3)]
    assert [int(record.payload) for record in answer.records] == expected
    assert list(answer.parents) == expected
    assert list(answer.routes) == ["big" if n > 20 else "" for n in expected]
    assert [(one.index, one.reason) for one in answer.failures] == [(11, "ValueError: eleven")]


@pytest.mark.asyncio
async def test_keys_are_looked_up_side_by_side():
    """Concurrent lookups return their results in key order."""
    gauge = Gauge(4)

    @lookup(concurrency=4)
    def users(key: str):
        gauge(int(key))
        return {"id": key} if int(key) % 2 else None

    request = lookup_pb2.LookupRequest(keys=[str(number).encode() for number in range(12)])
    answer = await ask(users, request, lookup_pb2.LookupResponse, "Lookup/Find")
    assert gauge.most == 4
    assert list(answer.missing) == [number % 2 == 0 for number in range(12)]
    assert [one.headers.get("id") for one in answer.found] == [
        str(number) if number % 2 else None for number in range(12)
    ]


@pytest.mark.asyncio
@pytest.mark.parametrize("concurrency", [1, 3])
async def test_a_call_is_answered_well_before_its_time_out(concurrency, clock):
    """After half of the timeout, the remaining records are returned as NOT_BEGUN."""
    handled: list[int] = []

    lock = threading.Lock()

    @sink(concurrency=concurrency)
    def slow(value: int) -> None:
        with lock:
            clock.now += 5
            handled.append(value)

    request = sink_pb2.SinkRequest(records=records(200))
    request.call.timeout.FromSeconds(100)
    answer = await write(slow, request)
    assert 50 <= clock.now < 50 + 5 * concurrency
    given_back = {one.index for one in answer.failures if one.kind == NOT_BEGUN}
    assert len(given_back) == len(answer.failures)
    assert sorted(handled) == sorted(set(range(200)) - given_back)
    assert handled


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("batched", [False, True])
@pytest.mark.parametrize("seconds", [0.8, 1.6])
async def test_a_call_behind_a_slow_record_is_given_back(batched, seconds, clock, monkeypatch):
    """A call queued behind a slow record is returned as NOT_BEGUN and succeeds on retry."""
    handled: list[int] = []

    entered, queued, released = threading.Event(), threading.Event(), threading.Event()
    turn_s = call_time.CallTime.turn_s
    monkeypatch.setattr(call_time.CallTime, "turn_s", lambda self: queued.set() or turn_s(self))

    def work(value: int) -> None:
        if value == 0:
            clock.now += seconds
            entered.set()
            released.wait(60)
        handled.append(value)

    def one(value: int) -> None:
        work(value)

    def many(values: list[int]) -> None:
        work(values[0])

    slow = sink(many if batched else one)
    requests = [sink_pb2.SinkRequest(records=[record], batch_id=7) for record in records(2)]
    for request in requests:
        request.call.timeout.FromMilliseconds(1_200)
    async with Server([slow]) as server:
        first = asyncio.create_task(call(server, requests[0], sink_pb2.SinkResponse, "Sink/Write"))
        assert await asyncio.to_thread(entered.wait, 60)
        second = asyncio.create_task(call(server, requests[1], sink_pb2.SinkResponse, "Sink/Write"))
        assert await asyncio.to_thread(queued.wait, 60)
        clock.now += 0.61  # just over half of the timeout
        answer = await second
        released.set()
        assert [(one.index, one.kind) for one in answer.failures] == [(0, NOT_BEGUN)]
        assert answer.failures[0].reason
        assert answer.batch_id == 7
        await first
        assert handled == [0]
        assert not (await call(server, requests[1], sink_pb2.SinkResponse, "Sink/Write")).failures
    assert handled == [0, 1]


@pytest.mark.asyncio
async def test_what_waits_in_vain_is_given_back_in_the_form_of_its_kind():
    """Transforms and lookups that get no slot in time also respond with NOT_BEGUN."""
    release = threading.Event()

    @transform
    def held(value: int) -> int:
        release.wait(10)
        return value

    @lookup
    def asked(key: str) -> None:
        release.wait(10)

    cases = [
        (held, transform_pb2.TransformRequest(records=records(3)), "Transform/Process"),
        (asked, lookup_pb2.LookupRequest(keys=[b"1", b"2", b"3"]), "Lookup/Find"),
    ]
    kinds = {held: transform_pb2.TransformResponse, asked: lookup_pb2.LookupResponse}
    async with Server([held, asked]) as server:
        for service, request, path in cases:
            first = asyncio.create_task(call(server, request, kinds[service], path))
            await asyncio.sleep(0.05)
            request.call.timeout.FromMilliseconds(200)
            answer = await call(server, request, kinds[service], path)
            assert [(one.index, one.kind) for one in answer.failures] == [
                (place, NOT_BEGUN) for place in range(3)
            ]
            release.set()
            await first
            release.clear()


@pytest.mark.asyncio
async def test_a_process_that_stops_ends_its_calls_after_the_record_in_hand():
    """On shutdown the current record completes and the rest are returned as NOT_BEGUN."""
    begun = asyncio.Event()

    @sink
    async def slow(value: int) -> None:
        begun.set()
        await asyncio.sleep(0.2)

    request = sink_pb2.SinkRequest(records=records(100))
    request.call.timeout.FromSeconds(30)
    async with Server([slow]) as server:
        answering = asyncio.create_task(call(server, request, sink_pb2.SinkResponse, "Sink/Write"))
        await begun.wait()
        closing = asyncio.create_task(server.close(10))
        answer = await answering
        await closing
    assert [(one.index, one.kind) for one in answer.failures] == [
        (place, NOT_BEGUN) for place in range(1, 100)
    ]
