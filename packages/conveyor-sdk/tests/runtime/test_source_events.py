"""`Advance`, `Backlog` and `Unreadable`, and what a source is told about its positions."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count

import pyarrow as pa
import pytest

from conveyor_sdk import Advance, Backlog, DefinitionError, Record, Unreadable, sink, source
from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.context import context_of
from conveyor_sdk.source_events import WatermarkLimit
from conveyor_sdk.testing import run_pipeline
from conveyor_sdk.wire import record_pb2, source_pb2, tables_pb2

EVERYTHING = source_pb2.SourceFeature.values()[1:]


def yielding(*items, **options):
    async def events(resume):
        for item in items:
            yield item

    return source(bounded=True, **options)(events)


def rows(start, stop):
    return pa.table({"n": range(start, stop)}), start


class Sidecar:
    """The sidecar's end of a stream."""

    def __init__(self):
        self.requests, self.answers = asyncio.Queue(), asyncio.Queue()

    async def asked(self):
        while (request := await self.requests.get()) is not None:
            yield request

    def grant(self, records=10**9, size=10**12):
        credit = record_pb2.Credit(records_limit=records, bytes_limit=size)
        self.requests.put_nowait(source_pb2.ReadRequest(credit=credit))

    async def answer(self):
        return source_pb2.ReadResponse.FromString(await asyncio.wait_for(self.answers.get(), 10))

    async def rest(self):
        self.grant()
        found = [await self.answer()]
        while kind(found[-1]) not in ("finished", "failure"):
            found.append(await self.answer())
        return found


def kind(answer):
    return answer.WhichOneof("message")


@asynccontextmanager
async def opened(origin, understands=EVERYTHING, **opening):
    sidecar = Sidecar()
    call = record_pb2.Call(incarnation=7, seeks=2, table_output=tables_pb2.TABLE_OUTPUT_WHOLE)
    partition = source_pb2.OpenPartition(partition="0", **opening)
    first = source_pb2.ReadRequest(open=partition, call=call, understands=understands)
    sidecar.requests.put_nowait(first)
    stream = SourceStream(origin, context_of(call), sidecar.answers.put, asyncio.to_thread)
    serving = asyncio.create_task(stream.run(sidecar.asked()))
    try:
        yield sidecar
    finally:
        sidecar.requests.put_nowait(None)
        await asyncio.wait_for(serving, 10)


@pytest.mark.parametrize(
    ("items", "stable", "position"),
    [
        ([Advance("empty")], False, "empty"),
        ([(1, "a"), Advance("b"), Advance("c")], False, "c"),
        ([Advance("a"), (1, "b")], False, "b"),
        ([Advance(0), Advance(9)], True, 9),
        ([(b"x", 3), Advance(4), Advance(8), (b"y", 8), Advance(20)], True, 20),
        ([rows(0, 5), Advance(10), rows(10, 15), Advance(30)], True, 30),
    ],
)
def test_the_last_position_of_a_bounded_source_is_committed(items, stable, position):
    origin, told = yielding(*items, stable_offsets=stable), []
    origin.ended(lambda position: told.append(position))
    result = run_pipeline(origin)
    assert (result.positions, result.source_failures) == ({"0": position}, {})
    assert told[-1] == position


@pytest.mark.parametrize("seed", range(5))
def test_tables_between_advances_are_replayed_after_crashes(seed):
    @source(bounded=True, stable_offsets=True)
    async def tables(resume):
        for start in range(0, 100, 10):
            if start >= (resume or 0):
                yield rows(start, start + 3)
            if start + 10 > (resume or 0):
                yield Advance(start + 10)
                yield Backlog(27 - start * 3 // 10)

    @sink
    def store(table: pa.Table) -> None:
        pass

    result = run_pipeline(tables, store, crashes=0.4, seed=seed)
    assert [row["n"] for row in result.written] == [n for n in range(100) if n % 10 < 3]
    assert result.positions == {"0": 100}


@pytest.mark.parametrize(
    ("items", "message"),
    [
        ([(b"x", 5), Advance(5)], "Advance(5) would move the position back from 6"),
        ([Advance(5), (b"x", 4)], "offset 4 after 4"),
        ([Advance(5), rows(4, 6)], "offset 4 after 4"),
        ([(Advance(5), 5)], "yield Advance(...) alone"),
        ([Backlog("many")], "Backlog takes a number of records"),
        ([Unreadable(b"x", "bad")], "must yield (value, position) pairs"),
        ([(Unreadable("text", "bad"), 0)], "Unreadable takes bytes"),
    ],
)
def test_a_misused_event_fails_the_partition(items, message):
    assert message in run_pipeline(yielding(*items, stable_offsets=True)).source_failures["0"]


@pytest.mark.asyncio
async def test_an_advance_waits_behind_records_that_have_no_credit():
    origin = yielding((1, "a"), (2, "b"), Backlog(4), Advance("c"))
    async with opened(origin) as sidecar:
        assert (await sidecar.answer()).backlog.records == 4
        sidecar.grant(1)
        assert len((await sidecar.answer()).batch.records) == 1
        batch, progress, _ = await sidecar.rest()
    assert batch.batch.positions == [origin.positions.encode("b")]
    assert progress.progress.position == origin.positions.encode("c")


@pytest.mark.asyncio
@pytest.mark.parametrize("stable", [False, True])
async def test_a_source_that_skips_input_without_ever_waiting_advances_without_credit(stable):
    @source(stable_offsets=stable)
    async def filtered(resume):
        for number in count(1):
            yield Advance(number)

    async with opened(filtered) as sidecar:
        first, second = await sidecar.answer(), await sidecar.answer()
    assert (kind(first), kind(second)) == ("progress", "progress")
    assert first != second


@pytest.mark.asyncio
async def test_an_advance_inside_a_planned_table_is_not_sent_and_one_past_it_is_an_error():
    plan = tables_pb2.CutPlan(ranges=[0, 10], horizon=10)
    origin = yielding(rows(0, 3), Advance(7), rows(7, 10), stable_offsets=True)
    async with opened(origin, cut_plan=plan) as sidecar:
        batch, finished = await sidecar.rest()
    assert (batch.batch.rows, kind(finished)) == ([6], "finished")
    async with opened(yielding(rows(0, 3), Advance(10), stable_offsets=True), cut_plan=plan) as one:
        [failed] = await one.rest()
    assert "there is no row at offset 9 now" in failed.failure.reason


@pytest.mark.asyncio
async def test_an_older_sidecar_gets_nothing_new_and_loses_no_unreadable_input():
    origin = yielding(
        Backlog(1), Advance("a"), (1, "b"), Advance("c"), (Unreadable(b"x", "bad"), 9)
    )
    async with opened(origin, understands=()) as sidecar:
        batch, failed = await sidecar.rest()
    assert (len(batch.batch.records), list(batch.batch.oversize)) == (1, [])
    assert "cannot store it as a dead letter; upgrade it" in failed.failure.reason


@pytest.mark.parametrize("stable", [False, True])
def test_unreadable_input_becomes_a_dead_letter_with_its_bytes(stable):
    data = b"\xff\0" * 5_000
    unreadable = Unreadable(Record(data, key=b"\xfe"), "not Avro")
    items = [({"k": 1}, 0), (unreadable, 1), Backlog(-3), (Unreadable(b"", ""), 2)]
    result = run_pipeline(yielding(*items, stable_offsets=stable, key="k"))
    assert [(one.payload, one.reason) for one in result.dead_letters] == [
        (data, "not Avro"),
        (b"", "the source cannot parse this input"),
    ]
    assert (result.written, result.backlogs) == ([{"k": 1}], {"0": 0})
    assert result.positions == {"0": 3 if stable else 2}


@pytest.mark.asyncio
async def test_large_unreadable_input_uses_credit_and_every_message_fits():
    large = bytes(RECORD_BYTES_MAX - 100)
    values = [Unreadable(large, "bad"), large, Unreadable(large, "bad"), Unreadable(large, "bad")]
    async with opened(yielding(*zip(values, count()), stable_offsets=True)) as sidecar:
        sidecar.grant(size=1)
        answers = [await sidecar.answer()]
        for _ in range(100):
            await asyncio.sleep(0)
        assert sidecar.answers.empty()
        answers += await sidecar.rest()
    assert max(one.ByteSize() for one in answers) < 4 * 1024 * 1024
    assert [bad.offset for one in answers for bad in one.batch.oversize] == [0, 2, 3]


@pytest.mark.parametrize("is_queue", [False, True])
def test_input_that_no_dead_letter_can_hold_stops_the_partition(is_queue):
    large = bytes(RECORD_BYTES_MAX + 1)
    value = large if is_queue else Unreadable(large, "bad")
    result = run_pipeline(yielding((1, "a"), (value, "b"), (2, "c"), acknowledge_early=is_queue))
    assert "The partition stops so that it is not lost" in result.source_failures["0"]
    assert (result.written, result.positions, result.dead_letters) == ([1], {"0": "a"}, [])


@pytest.mark.asyncio
async def test_opening_a_partition_tells_the_committed_position_and_not_resume():
    origin, told = yielding(), []

    @origin.ended
    async def acknowledge(partition, position, ctx):
        told.append((partition, position, ctx.incarnation, ctx.seeks))

    encode = origin.positions.encode
    for committed in (b"", encode(30)):
        async with opened(origin, resume=encode(100), committed=committed) as sidecar:
            await sidecar.rest()
    assert told == [("0", 30, 7, 2)]


@pytest.mark.asyncio
async def test_the_options_are_described_or_rejected():
    described = await yielding(origin="orders", acknowledge_early=True).describe()
    assert (described.origin, described.hears_early) == ("orders", True)
    with pytest.raises(DefinitionError, match="has acknowledge_early and stable_offsets"):
        yielding(acknowledge_early=True, stable_offsets=True)
    with pytest.raises(DefinitionError, match="at most 256 characters"):
        yielding(origin="x" * 257)
    with pytest.raises(DefinitionError, match="ctx as its last parameter"):
        yielding().ended(lambda ctx, position: None)


@pytest.mark.parametrize(("understands", "expected"), [(EVERYTHING, [5, 9]), ([], [])])
def test_a_batch_follows_the_lowest_watermark_limit_of_its_rows(understands, expected):
    limits = [WatermarkLimit(0, 7), WatermarkLimit(1, 5), WatermarkLimit(2, 9)]
    origin = yielding(*limits, *((b"x", n) for n in range(3)), stable_offsets=True)

    async def read():
        async with opened(origin, understands) as sidecar:
            sidecar.grant(records=2)
            found = [await sidecar.answer()]
            while 1 not in found[-1].batch.offsets:
                found.append(await sidecar.answer())
            return found + await sidecar.rest()

    limit, by_offset = None, {}
    for answer in asyncio.run(read()):
        limit = answer.progress.watermark_limit_us or limit
        by_offset |= dict.fromkeys(answer.batch.offsets, limit)
    assert [by_offset[n] for n in (1, 2) if by_offset[n]] == expected
