"""After `Busy(pause=True)`, a process starts no further record of that stage."""

from types import SimpleNamespace

import grpc
import pytest

from conveyor_sdk import Busy, Server, sink, transform
from conveyor_sdk.handlers.calls import call_time, stage_pause
from conveyor_sdk.wire import record_pb2, sink_pb2, sink_pb2_grpc, transform_pb2, transform_pb2_grpc

pytestmark = pytest.mark.asyncio


async def failures(server, kind, numbers, **fields):
    records = [record_pb2.Record(payload=b"%d" % number) for number in numbers]
    request = {"call": record_pb2.Call(**fields), "records": records}
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        if kind is sink:
            call = sink_pb2_grpc.SinkStub(channel).Write(sink_pb2.SinkRequest(**request))
        else:
            call = transform_pb2_grpc.TransformStub(channel).Process(
                transform_pb2.TransformRequest(**request)
            )
        return [
            (one.index, one.pauses_stage, one.retry_after.seconds) for one in (await call).failures
        ]


@pytest.mark.parametrize("kind", [sink, transform])
async def test_the_rest_of_the_call_and_later_calls_wait(kind, monkeypatch):
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    for module in (call_time, stage_pause):
        monkeypatch.setattr(module, "time", clock)
    seen = []

    def api(number: int) -> None:
        seen.append(number)
        if number in (1, 3):
            raise Busy("429", after=30, pause=number == 3)

    async with Server([kind(api)]) as server:
        assert await failures(server, kind, range(5)) == [
            (1, False, 30),
            (3, True, 30),
            (4, True, 30),
        ]
        clock.now += 20
        assert await failures(server, kind, [5]) == [(0, True, 10)]
        assert await failures(server, kind, [6], stage="other") == []
        clock.now += 10
        assert await failures(server, kind, [7]) == []
        assert await failures(server, kind, [], pause_ms=4_000) == []
        assert await failures(server, kind, [8]) == [(0, True, 4)]
    assert seen == [0, 1, 2, 3, 6, 7]


async def test_a_batch_handler_pauses_its_stage():
    seen = []

    @sink
    async def api(numbers: list[int]) -> None:
        seen.extend(numbers)
        raise Busy("429", after=3_000, pause=True)

    async with Server([api]) as server:
        assert await failures(server, sink, [0]) == [(0, True, 3_000)]
        assert await failures(server, sink, [1])
    assert seen == [0]
