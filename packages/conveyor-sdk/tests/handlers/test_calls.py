"""Transforms and sinks, called with real requests: results, failures, metadata, limits."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from conveyor_sdk import Busy, Partial, Record, Reject, Retry, sink, transform
from conveyor_sdk.handlers.calls.called_service import MalformedCall, run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.wire import record_pb2, sink_pb2, transform_pb2

RETRY = record_pb2.FAILURE_KIND_RETRY
REJECT = record_pb2.FAILURE_KIND_REJECT
BUSY = record_pb2.FAILURE_KIND_BUSY


def request(kind, payloads, **call):
    records = [
        p if isinstance(p, record_pb2.Record) else record_pb2.Record(payload=p) for p in payloads
    ]
    lineage = b"".join(bytes([i % 256]) * 16 for i in range(len(records)))
    message = sink_pb2.SinkRequest(
        call=record_pb2.Call(**call), records=records, lineage=lineage, batch_id=5
    )
    return kind.parse(message.SerializeToString())


async def process(service, payloads, **call):
    data = await service.answer(request(TransformRequest, payloads, **call))
    return transform_pb2.TransformResponse.FromString(data)


async def write(service, payloads, **call):
    data = await service.answer(request(SinkRequest, payloads, **call))
    return sink_pb2.SinkResponse.FromString(data)


def payloads(answer):
    return [record.payload for record in answer.records]


def failed(answer):
    return [(f.index, f.kind, f.reason) for f in answer.failures]


def numbers(*values):
    return [str(value).encode() for value in values]


@pytest.mark.asyncio
async def test_plain_async_and_generators_answer_alike():
    """None filters, a value is one output, and a generator emits any number of outputs."""

    @transform(name="plain")
    def plain(value):
        return value + 1 if value % 2 else None

    @transform(name="awaited")
    async def awaited(value):
        return value + 1 if value % 2 else None

    @transform(name="generated")
    def generated(value):
        yield from range(value)

    @transform(name="streamed")
    async def streamed(value):
        for number in range(value):
            yield number

    for service in (plain, awaited):
        answer = await process(service, numbers(1, 2, 3))
        assert (payloads(answer), list(answer.parents)) == ([b"2", b"4"], [0, 2])
        assert (answer.batch_id, list(answer.failures), list(answer.routes)) == (5, [], [])
    for service in (generated, streamed):
        answer = await process(service, numbers(2, 0, 1))
        assert (payloads(answer), list(answer.parents)) == ([b"0", b"1", b"0"], [0, 0, 2])


@pytest.mark.asyncio
async def test_a_plain_result_keeps_the_metadata_and_a_record_says_its_own():
    """A plain result inherits its input's metadata, whereas a Record can set its own."""
    given = record_pb2.Record(payload=b"1", key=b"k", type="t", headers={"h": "v"})
    given.event_time.seconds = 77

    kept = await process(transform(name="kept")(lambda value: value + 1), [given])
    expected = record_pb2.Record()
    expected.CopyFrom(given)
    expected.payload = b"2"
    assert list(kept.records) == [expected]

    @transform(name="own")
    def own(record: Record[int]):
        yield Record(record.value, key=record.key + b"2", type="u", headers={}).to("errors")
        yield record.value

    answer = await process(own, [given])
    assert [(r.key, r.type, dict(r.headers)) for r in answer.records] == [
        (b"k2", "u", {}),
        (b"k", "t", {"h": "v"}),
    ]
    assert list(answer.routes) == ["errors", ""]


@pytest.mark.asyncio
async def test_exceptions_are_answers_for_their_record_alone():
    """Retry, Reject and Busy map to their kinds; anything else is a retry with its stack trace."""

    @transform(name="picky")
    def picky(value):
        match value:
            case 0:
                raise Retry("later", after=1.5)
            case 1:
                raise Reject("bad")
            case 2:
                raise Busy("slow", after=2)
            case 3:
                raise KeyError("lost")
            case 4:
                raise SystemExit(3)
        return value

    answer = await process(picky, numbers(0, 1, 2, 3, 4, 5))
    assert payloads(answer) == [b"5"]
    assert failed(answer) == [
        (0, RETRY, "later"),
        (1, REJECT, "bad"),
        (2, BUSY, "slow"),
        (3, RETRY, "KeyError: 'lost'"),
        (4, RETRY, "SystemExit: 3"),
    ]
    assert answer.failures[0].retry_after.ToTimedelta().total_seconds() == 1.5
    assert "test_calls.py" in answer.failures[3].detail
    assert not answer.failures[1].detail
    with pytest.raises(ValueError, match="number of seconds"):
        Retry(after=-1)


@pytest.mark.asyncio
async def test_a_failed_generator_sends_none_of_its_outputs():
    """An input emits all its outputs or none, because a retry would lose a partial set."""

    @transform(name="halfway")
    def halfway(value):
        yield value
        if value == 1:
            raise ValueError("halfway")
        yield value

    answer = await process(halfway, numbers(0, 1, 2))
    assert (payloads(answer), list(answer.parents)) == ([b"0", b"0", b"2", b"2"], [0, 0, 2, 2])
    assert failed(answer) == [(1, RETRY, "ValueError: halfway")]


@pytest.mark.asyncio
async def test_payloads_that_cannot_be_read_are_rejected_and_the_rest_goes_on():
    """An undecodable payload never reaches the handler, whether batched or not."""

    @dataclass
    class Order:
        quantity: int

    def single(order: Order):
        return order.quantity

    def batch(orders: list[Order]):
        return [order.quantity for order in orders]

    single.__annotations__["order"] = Order
    batch.__annotations__["orders"] = list[Order]
    given = [b'{"quantity":1}', b"garbage", b'{"colour":1}', b'{"quantity":2}']
    for service in (transform(single), transform(batch)):
        answer = await process(service, given)
        assert (payloads(answer), list(answer.parents)) == ([b"1", b"2"], [0, 3])
        assert [f.kind for f in answer.failures] == [REJECT, REJECT]
        assert [f.index for f in answer.failures] == [1, 2]
    nothing = await process(transform(name="n")(batch), [b"garbage"])
    assert [f.kind for f in nothing.failures] == [REJECT]


@pytest.mark.asyncio
async def test_a_batched_transform_answers_by_place():
    """In a batch result, None filters its record and an exception fails it."""

    @transform
    async def sorted_out(values: list[int]):
        return [None if v == 0 else Reject("one") if v == 1 else v for v in values]

    answer = await process(sorted_out, numbers(0, 1, 2))
    assert (payloads(answer), list(answer.parents)) == ([b"2"], [2])
    assert failed(answer) == [(1, REJECT, "one")]


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        ([1], "ValueError: a batch transform got 2 records and returned 1 entries"),
        (None, "TypeError: a batch transform must return a list"),
        (Partial({0: Reject("x")}), "the batch raised Partial"),
        (RuntimeError("all"), "RuntimeError: all"),
    ],
)
@pytest.mark.asyncio
async def test_a_batch_that_went_wrong_loses_nothing(result, reason):
    """If a batch handler raises or returns an invalid result, every record fails."""

    @transform
    def wrong(values: list):
        if isinstance(result, Exception):
            raise result
        return result

    answer = await process(wrong, numbers(1, 2))
    assert payloads(answer) == []
    assert [f.index for f in answer.failures] == [0, 1]
    assert reason in answer.failures[1].reason


@pytest.mark.asyncio
async def test_outputs_that_are_no_records_fail_their_input():
    """An invalid output rejects its input at once, because a retry cannot fix it."""

    @transform(name="odd")
    def odd(value):
        return {"t": float("nan")} if value == 0 else b"x" * (4 * 2**20) if value == 1 else value

    answer = await process(odd, numbers(0, 1, 2))
    assert payloads(answer) == [b"2"]
    assert [f.kind for f in answer.failures] == [REJECT, REJECT]
    assert answer.failures[0].reason == "t: nan is not a JSON value"
    assert "the limit is 4128768" in answer.failures[1].reason


@pytest.mark.asyncio
async def test_a_dictionary_without_a_payload_fails_alone_in_its_batch():
    @transform(name="odd")
    def odd(values: list[int]):
        return [{"t": float("nan") if value == 1 else value} for value in values]

    answer = await process(odd, numbers(0, 1, 2))
    assert payloads(answer) == [b'{"t":0}', b'{"t":2}']
    assert [(f.index, f.kind) for f in answer.failures] == [(1, REJECT)]
    assert answer.failures[0].reason == "t: nan is not a JSON value"


@pytest.mark.asyncio
async def test_an_answer_has_a_bound():
    """Inputs beyond the response limit get BUSY; one that exceeds it alone is rejected."""

    @transform(name="exploding")
    def exploding(value):
        for _ in range(value):
            yield bytes(2**20)

    answer = await process(exploding, numbers(8, 8, 1))
    assert list(answer.parents) == [0] * 8
    assert [(f.index, f.kind) for f in answer.failures] == [(1, BUSY), (2, BUSY)]
    alone = await process(exploding, numbers(13))
    assert [(f.index, f.kind) for f in alone.failures] == [(0, REJECT)]

    @transform(name="batched")
    def batched(values: list[int]):
        return [bytes(3 * 2**20) for _ in values]

    answer = await process(batched, numbers(1, 1, 1, 1, 1))
    assert list(answer.parents) == [0, 1, 2]
    assert [(f.index, f.kind) for f in answer.failures] == [(3, BUSY), (4, BUSY)]


@pytest.mark.long
@pytest.mark.asyncio
async def test_details_share_a_bound():
    """Stack traces share one size limit, so that the response can still be sent."""

    @transform(name="broken")
    def broken(value):
        raise ValueError("x" * 100_000 + "\ud800")

    answer = await process(broken, numbers(*range(1000)))
    assert len(answer.failures) == 1000
    assert sum(len(f.detail) for f in answer.failures) <= 64_000
    assert all(len(f.reason) <= 500 for f in answer.failures)


@pytest.mark.asyncio
async def test_context_tells_what_the_call_carries():
    """The context carries the config, attempt, stage and record IDs of the call."""
    seen = []

    @transform(name="nosy")
    def nosy(value, ctx):
        seen.append((ctx.lineage, ctx.attempt, ctx.config, ctx.stage, ctx.pipeline, ctx.sidecar))
        return value

    call = {"stage": "s", "pipeline": "p", "sidecar": "c", "attempt": 3, "config": {"a": "b"}}
    await process(nosy, numbers(1, 2), **call)
    assert seen == [(bytes([i]) * 16, 3, {"a": "b"}, "s", "p", "c") for i in (0, 1)]

    @sink(name="both")
    def both(values: list, ctx):
        seen.append(ctx.lineages)
        with pytest.raises(AttributeError, match=r"use ctx.record_ids"):
            ctx.lineage.hex()
        ctx.log.info("hello")

    assert not (await write(both, [b"1", b"bad", b"3"])).failures[1:]
    assert seen[-1] == [b"\x00" * 16, b"\x02" * 16]


@pytest.mark.asyncio
async def test_a_lineage_that_does_not_fit_is_the_callers_mistake():
    """Record IDs of the wrong length fail the whole call, but absent IDs are allowed."""
    service = transform(name="x")(lambda value, ctx: ctx.lineage.hex() or "none")
    wrong = request(TransformRequest, [b"1"])
    wrong.lineage = b"short"
    with pytest.raises(MalformedCall, match="5 bytes; 1 records need 16"):
        await service.answer(wrong)
    wrong.lineage = b""
    answer = transform_pb2.TransformResponse.FromString(await service.answer(wrong))
    assert payloads(answer) == [b"none"]


@pytest.mark.asyncio
async def test_sinks_report_what_was_not_written():
    """Single, async and batched sinks report failures for each record."""
    written = []

    @sink(name="single")
    def single(value):
        if value == 1:
            raise Reject("one")
        written.append(value)

    @sink(name="awaited")
    async def awaited(value):
        if value == 1:
            raise Retry("one")
        written.append(value)

    @sink(name="batched")
    def batched(values: list[int]):
        written.extend(values)
        raise Partial({1: Reject("dup"), 2: ValueError("odd")})

    assert failed(await write(single, numbers(0, 1, 2))) == [(1, REJECT, "one")]
    assert failed(await write(awaited, numbers(0, 1, 2))) == [(1, RETRY, "one")]
    assert written == [0, 2, 0, 2]
    answer = await write(batched, [b"bad", *numbers(1, 2, 3)])
    assert [(f.index, f.kind) for f in answer.failures] == [(0, REJECT), (2, REJECT), (3, RETRY)]
    assert answer.batch_id == 5


@pytest.mark.asyncio
async def test_a_sink_that_only_seems_to_write_fails():
    """An unawaited coroutine or an out-of-range index in Partial fails the records."""

    async def inner():
        pass

    started = []

    @sink(name="forgot")
    def forgot(value):
        started.append(inner())
        return started[-1]

    answer = await write(forgot, numbers(1))
    assert [f.kind for f in answer.failures] == [RETRY]
    assert "never run" in answer.failures[0].reason
    started[0].close()

    @sink(name="wild")
    def wild(values: list):
        raise Partial({7: Reject("x")})

    answer = await write(wild, numbers(1, 2))
    assert [f.kind for f in answer.failures] == [RETRY, RETRY]
    assert "[7], which are out of range for a batch of 2" in answer.failures[0].reason


def test_plain_handlers_need_no_event_loop():
    """`run_unwaiting` runs a plain handler, and raises if a coroutine suspends."""
    service = transform(name="x")(lambda value: value)
    answer = run_unwaiting(service.answer(request(TransformRequest, [b"1"])))
    assert transform_pb2.TransformResponse.FromString(answer).records[0].payload == b"1"

    class Waits:
        def __await__(self):
            yield

    async def waits():
        await Waits()

    with pytest.raises(RuntimeError, match="waited"):
        run_unwaiting(waits())


@pytest.mark.asyncio
async def test_a_sink_in_order_writes_nothing_past_a_record_that_comes_again():
    """A retry blocks later records with the same turn, but a rejection blocks none."""
    written = []

    @sink
    def store(value):
        if value in (1, 5):
            raise Retry("not now") if value == 1 else Reject("never")
        written.append(value)

    message = request(SinkRequest, numbers(1, 2, 3, 4, 5, 6))
    message.turns = [7, 7, 8, 7, 9, 9]
    answer = sink_pb2.SinkResponse.FromString(await store.answer(message))
    assert written == [3, 6]
    assert [(f.index, f.kind) for f in answer.failures] == [
        (0, RETRY),
        (1, BUSY),
        (3, BUSY),
        (4, REJECT),
    ]


@pytest.mark.asyncio
@pytest.mark.parametrize("year", [1, 1969, 2026, 9999])
async def test_context_tells_the_watermark_where_there_is_one(year):
    moment = datetime(year, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC)
    seen = []

    @sink(name="windows")
    def windows(values: list, ctx):
        seen.append(ctx.watermark)

    await write(windows, numbers(1))
    await write(windows, numbers(1), watermark=moment)
    assert seen == [None, moment]
