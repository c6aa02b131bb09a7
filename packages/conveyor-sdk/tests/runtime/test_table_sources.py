"""Sources that yield tables: cuts, cut plans, key buckets, rows and bad input."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime
from itertools import pairwise

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk import Busy, Record, sink, source, transform
from conveyor_sdk._runtime.sources.cuts import Cutter, Role
from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk.carrier import FRAME_BYTES_MAX
from conveyor_sdk.context import context_of
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.tables import ipc
from conveyor_sdk.testing import run_pipeline
from conveyor_sdk.wire import record_pb2, source_pb2, tables_pb2

ROWS, WHOLE, BY_KEY = 0, tables_pb2.TABLE_OUTPUT_WHOLE, tables_pb2.TABLE_OUTPUT_BY_KEY
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def split(items, places):
    bounds = sorted({0, len(items), *(place for place in places if place < len(items))})
    return [items[start:stop] for start, stop in pairwise(bounds)]


def cuts_of(cutter, tables):
    cuts, parts = [], []
    for offsets in tables:
        for start, stop, role in cutter.spans(offsets):
            parts += offsets[start:stop]
            if role is not Role.PART:
                cuts.append((parts, role))
                parts = []
    cutter.end()
    return cuts


def plan_of(cuts):
    ranges = [end for cut in cuts if len(cut) > 1 for end in (cut[0], cut[-1] + 1)]
    return ranges, cuts[-1][-1] + 1 if cuts else 0


OFFSETS = st.sets(st.integers(0, 80), min_size=1).map(sorted)
PLACES = st.sets(st.integers(0, 40))


@given(OFFSETS, PLACES, PLACES, st.data())
def test_a_replay_repeats_the_planned_cuts_whatever_is_yielded(offsets, before, now, data):
    first = split(offsets, before)
    committed = data.draw(st.integers(0, len(first)))
    planned = data.draw(st.integers(committed, len(first)))
    resume = first[committed - 1][-1] + 1 if committed else 0
    rest = [offset for offset in offsets if offset >= resume]
    cuts = cuts_of(Cutter(*plan_of(first[:planned]), resume), split(rest, now))
    assert [cut for cut, role in cuts if role is Role.LAST] == first[committed:planned]
    assert [offset for cut, _ in cuts for offset in cut] == rest


@given(OFFSETS, PLACES, PLACES, st.data())
def test_a_planned_table_that_lost_a_boundary_row_is_an_error(offsets, before, now, data):
    first = split([*offsets, 90, 91], before - {len(offsets) + 1})
    table = data.draw(st.sampled_from([cut for cut in first if len(cut) > 1]))
    gone = data.draw(st.sampled_from([table[0], table[-1]]))
    rest = [offset for cut in first for offset in cut if offset != gone]
    with pytest.raises(Busy, match=f"offsets {table[0]} to {table[-1]}.*conveyor seek"):
        cuts_of(Cutter(*plan_of(first), 0), split(rest, now))


def yielding(*items, **options):
    async def flights(resume):
        for item in items:
            yield item

    return source(**{"bounded": True, "stable_offsets": True, **options})(flights)


def numbers(start, stop):
    return pa.table({"n": range(start, stop)})


class Stream:
    """A source's stream, as its sidecar sees it."""

    def __init__(self, origin, output, plan=None):
        self.requests, self.answers = asyncio.Queue(), asyncio.Queue()
        call = record_pb2.Call(table_output=output)
        opening = source_pb2.OpenPartition(partition="0", cut_plan=plan)
        self.requests.put_nowait(source_pb2.ReadRequest(open=opening, call=call))
        stream = SourceStream(origin, context_of(call), self.answers.put, asyncio.to_thread)
        self.serving = asyncio.create_task(stream.run(self._asked()))

    async def _asked(self):
        while True:
            yield await self.requests.get()

    def grant(self, records):
        credit = record_pb2.Credit(records_limit=records, bytes_limit=10**12)
        self.requests.put_nowait(source_pb2.ReadRequest(credit=credit))

    async def answer(self):
        return source_pb2.ReadResponse.FromString(await asyncio.wait_for(self.answers.get(), 30))


def read(origin, output=WHOLE, **plan):
    """Return the batches, and the reason if the partition failed."""

    async def to_end():
        stream, batches = Stream(origin, output, tables_pb2.CutPlan(**plan)), []
        stream.grant(10**9)
        while (answer := await stream.answer()).HasField("batch"):
            batches.append(answer.batch)
        return batches, answer.failure.reason

    return asyncio.run(to_end())


def tables(batches):
    return [ipc.decode(record.payload) for batch in batches for record in batch.records]


def test_tables_and_records_are_sent_in_order_with_one_cut_per_batch():
    items = [({"n": 0}, 0), (numbers(1, 4), 1), (b"x", 4), (numbers(0, 0), 5)]
    batches, failure = read(yielding(*items, (numbers(5, 7), pa.array([50, 70])), (b"y", 71)))
    assert not failure
    assert [(b.offsets[:], b.rows[:], b.first_offset) for b in batches] == [
        ([0], [], 0),
        ([3], [3], 1),
        ([4], [], 0),
        ([70], [2], 50),
        ([71], [], 0),
    ]
    assert tables(batches[1:2]) == [numbers(1, 4)]
    assert batches[1].records[0].type == "flights"


def test_the_plan_joins_and_splits_frames_of_any_library():
    pandas, polars = pytest.importorskip("pandas"), pytest.importorskip("polars")
    origin = yielding(
        (pandas.DataFrame({"n": [0, 1]}), 0),
        (polars.DataFrame({"n": [2, 3, 4]}), 2),
        (numbers(5, 10).to_batches()[0], 5),
    )
    batches, _ = read(origin, ranges=[1, 6], horizon=8)
    cuts = [table["n"].to_pylist() for table in tables(batches)]
    assert cuts == [[0], [1, 2, 3, 4, 5], [6], [7], [8, 9]]


@pytest.mark.parametrize(
    ("items", "how"),
    [
        ([(numbers(0, 3), 0)], "ends before"),
        ([(numbers(0, 3), 0), ({"n": 3}, 3)], "single record"),
        ([(numbers(0, 3), 0), (pa.table({"n": ["a", "b"]}), 3)], "differ in type"),
    ],
)
def test_input_that_contradicts_the_plan_sends_nothing(items, how):
    batches, failure = read(yielding(*items), ranges=[0, 5], horizon=5)
    assert not batches
    assert how in failure


def test_key_buckets_take_the_last_offsets_of_their_cut():
    table = pa.table({"n": range(200), "k": [f"k{n % 7}" for n in range(200)]})
    (batch,), _ = read(yielding((table, 100), key="k"), BY_KEY)
    assert len(batch.records) > 1
    assert batch.offsets[:] == list(range(300 - len(batch.records), 300))
    assert batch.first_offset == 100
    assert batch.rows[:] == [len(one) for one in tables([batch])]
    assert pa.concat_tables(tables([batch])).sort_by("n") == table


@pytest.mark.parametrize("moment", [NOON, "2026-01-01T13:00:00+01:00", date(2026, 1, 1)])
def test_a_row_and_a_single_record_get_the_same_metadata(moment):
    row = {"k": 7, "at": moment}
    origin = yielding((pa.Table.from_pylist([row] * 2), 0), (row, 2), key="k", event_time="at")
    batches, _ = read(origin, ROWS, ranges=[0, 9])
    assert [offset for batch in batches for offset in batch.offsets] == [0, 1, 2]
    assert {
        (one.key, one.type, one.event_time.ToDatetime(UTC), json.loads(one.payload)["k"])
        for batch in batches
        for one in batch.records
    } == {(b"7", "flights", NOON.replace(hour=0) if type(moment) is date else NOON, 7)}


def test_a_record_gives_its_type_and_headers_to_a_table():
    (batch,), _ = read(yielding((Record(numbers(0, 2), type="t", headers={"a": "b"}), 0)))
    assert (batch.records[0].type, dict(batch.records[0].headers)) == ("t", {"a": "b"})


@pytest.mark.long
@pytest.mark.parametrize("output", [ROWS, WHOLE])
def test_large_tables_are_sliced_and_bad_rows_are_dead_letters(output):
    texts, times = ["x" * 100_000] * 100, ["2026-01-01T12:00:00Z"] * 100
    texts[40], times[70] = "x" * 5_000_000, "soon"
    table = pa.table({"n": range(100), "text": texts, "at": times})
    batches, failure = read(yielding((table, 0), event_time="at"), output)
    assert not failure
    assert max(batch.ByteSize() for batch in batches) <= FRAME_BYTES_MAX
    bad = {one.offset: one.reason for batch in batches for one in batch.oversize}
    assert list(bad) == [40, 70]
    assert "'text'" in bad[40]
    assert "'at'" in bad[70]
    if output == ROWS:
        sent = [json.loads(one.payload)["n"] for batch in batches for one in batch.records]
    else:
        sent = pa.concat_tables(tables(batches))["n"].to_pylist()
    assert sent == [n for n in range(100) if n not in bad]


@pytest.mark.parametrize(
    ("item", "options", "message"),
    [
        ((numbers(0, 2), 0), {"stable_offsets": False}, "stable_offsets=True"),
        ((numbers(0, 2), [1]), {}, "2 rows but 1 offsets"),
        ((numbers(0, 2), [2, 2]), {}, "must increase"),
        ((numbers(0, 2), pa.array([1, None])), {}, "without nulls"),
        ((numbers(0, 2), "a"), {}, "offset of its first row"),
        ((numbers(0, 2), 2**63 - 2), {}, "integer from 0"),
        ((numbers(0, 2).select([]), 0), {}, "no columns"),
        ((numbers(0, 2), 0), {"key": "k"}, "no column 'k'"),
        ((numbers(0, 2), 0), {"event_time": "n"}, "type int64"),
        ((pa.table({"t": [NOON.replace(tzinfo=None)]}), 0), {"event_time": "t"}, "assume_timezone"),
        ((pa.table({"t": ["2026-01-01 12:00"] * 200}), 0), {"event_time": "t"}, "time zone"),
    ],
)
def test_an_unusable_table_fails_the_partition(item, options, message):
    batches, failure = read(yielding(item, **options))
    assert not batches
    assert message in failure


def test_tables_that_overlap_fail_the_partition():
    batches, failure = read(yielding((numbers(0, 3), 0), (numbers(3, 6), 1)))
    assert len(batches) == 1
    assert "offset 1 after 2" in failure


@pytest.mark.asyncio
async def test_a_table_waits_only_for_credit_and_the_generator_waits_with_it():
    yielded = []

    @source(stable_offsets=True)
    async def endless(resume):
        for offset in range(0, 10**9, 2):
            yielded.append(offset)
            yield numbers(0, 2), offset

    stream = Stream(endless, WHOLE)
    stream.grant(3)
    assert [(await stream.answer()).batch.first_offset for _ in range(3)] == [0, 2, 4]
    for _ in range(100):
        await asyncio.sleep(0)
    assert stream.answers.empty()
    assert len(yielded) <= 5
    stream.serving.cancel()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_run_pipeline_repeats_the_cuts_of_a_source_that_it_reopens_after_a_crash(tmp_path, seed):
    starts = []

    @source(bounded=True, stable_offsets=True)
    async def uneven(resume):
        starts.append(resume)
        size = 3 + len(starts) % 7
        for first in range(resume or 0, 200, size):
            yield numbers(first, min(first + size, 200)), first

    @transform
    def summed(table: pa.Table) -> pa.Table:
        return pa.table({"n": [sum(table["n"].to_pylist())]})

    with closing(sqlite3.connect(tmp_path / "sums.sqlite")) as connection:
        connection.execute("CREATE TABLE sums (n INTEGER)")
    database = SqliteDatabase(tmp_path / "sums.sqlite")

    @sink(destination=database)
    def sums(table: pa.Table, db) -> None:
        db.write(table, "sums")

    result = run_pipeline(uneven, summed, sums, crashes=0.3, batch=3, seed=seed)
    assert len(starts) == result.crashes + 1 > 1
    assert (result.records_read, result.positions) == (200, {"0": 200})
    with closing(sqlite3.connect(tmp_path / "sums.sqlite")) as connection:
        assert connection.execute("SELECT sum(n) FROM sums").fetchone() == (sum(range(200)),)
