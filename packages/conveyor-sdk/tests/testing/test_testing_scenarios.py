"""run_pipeline with several sources, virtual time, disorder and crashes."""

from __future__ import annotations

import itertools
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from conveyor_sdk import Context, Record, Reject, SdkError, sink, source, transform
from conveyor_sdk.clock import TICK
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.testing import NotRepeatable, run_pipeline, source_of

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def at(*seconds: int) -> list[Record[int]]:
    return [Record(one, event_time=NOON + timedelta(seconds=one)) for one in seconds]


def since_noon(time: datetime | None) -> int | None:
    return None if time is None else int((time - NOON).total_seconds())


@transform
def watched(one: Record[object], ctx: Context) -> list[object]:
    """Emit the second of each record and of the watermark at its arrival."""
    second = since_noon(one.event_time)
    return [f"tick {second}" if one.type == TICK else second, since_noon(ctx.watermark)]


def counter(database: SqliteDatabase, length: str, name: str):
    """Return a transform that sums up the counts of windows; a source's record counts 1."""

    @transform(database=database, name=name)
    def count(one: Record[object], state: State) -> Iterator[Record[object]]:
        for window in state.windows(tumbling(length)).of("all", one.event_time):
            more = one.value[1] if isinstance(one.value, list) else 1
            window.value = (window.value or 0) + more
        yield from closed(state)

    @count.at_end
    @count.at_tick
    def closed(state: State) -> Iterator[Record[object]]:
        for window in state.windows(tumbling(length)).closed():
            yield Record([since_noon(window.start), window.value], event_time=window.start)

    return count


@pytest.fixture
def database(tmp_path: Path) -> Iterator[SqliteDatabase]:
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as made:
        yield made


def test_sources_take_turns_by_event_time_and_the_last_one_holds_the_watermark() -> None:
    """Sources are merged by event time, and the slowest unfinished one sets the watermark."""
    left, right = source_of(at(0, 10, 20), name="left"), source_of(at(5, 6, 30, 40), name="right")
    run = run_pipeline([left, right], watched, batch=1, max_out_of_orderness=0)
    assert run.written == [[0, None], [5, None], [6, 0], [10, 0], [20, 6], [30, 6], [40, 30]]
    assert run.positions == {"left/0": 3, "right/0": 4}
    assert run_pipeline([left, right], resume={"left/0": 2, "right/0": 3}).written == [20, 40]
    assert run_pipeline([left, right], records=1).written == [0, 5]


def test_a_partition_that_is_still_to_be_read_holds_the_watermark() -> None:
    """An unread partition holds the watermark back, so that its records are not late."""

    @source(partitions=["a", "b"], bounded=True)
    async def both(partition, resume):
        for one in at(0, 10, 20):
            yield one, one.value

    run = run_pipeline(both, watched, batch=1, max_out_of_orderness=0)
    assert [watermark for _, watermark in run.written] == [None, None, None, None, 0, 10]


def test_a_clock_ticks_in_the_time_of_the_records() -> None:
    """Ticks follow event time; a source holds the watermark until it is idle or finished."""
    run = run_pipeline(
        source_of(at(5, 45)), watched, tick=10, silence=20, idle_timeout=20, max_out_of_orderness=0
    )
    assert run.written == [
        *(["tick 0", None], [5, None], ["tick 10", 0], ["tick 20", 5], ["tick 30", 5]),
        *(["tick 40", 30], [45, 40], ["tick 50", 40], ["tick 60", 50]),
    ]


def test_with_a_clock_ticks_close_windows_and_the_end_does_not(database: SqliteDatabase) -> None:
    """With `tick=`, virtual time closes windows, and the end of input does not."""
    hours, sales = counter(database, "1h", "hours"), source_of(at(0, 60, 3600))
    assert run_pipeline(sales, hours, tick="10m", silence="30m", fresh=True).written == [[0, 2]]
    run = run_pipeline(sales, hours, tick="10m", silence="2h", fresh=True, crashes=0.3)
    assert run.written == [[0, 2], [3600, 1]]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_disorder_keeps_its_bound(seed: int) -> None:
    """`disorder=` reorders within its bound, so an equal watermark delay avoids late data."""
    records = source_of(at(*range(200)))
    run = run_pipeline(records, watched, disorder="9s", max_out_of_orderness="9s", seed=seed)
    seconds = [second for second, _ in run.written]
    assert seconds != sorted(seconds) == list(range(200))
    behind = [max(seconds[: place + 1]) - one for place, one in enumerate(seconds)]
    assert 5 < max(behind) <= 9
    assert all(second >= (watermark or 0) for second, watermark in run.written)
    assert run.positions == {"0": 200}
    run = run_pipeline(records, watched, disorder="30s", seed=seed)
    assert any(second < (watermark or 0) for second, watermark in run.written)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_windows_of_windows_come_through_crashes(
    database: SqliteDatabase, tmp_path: Path, seed: int
) -> None:
    """Chained windows over two disordered sources give exact counts despite crashes."""

    @sink(database=database)
    def table(row: Record[object], db: sqlite3.Connection) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS minutes (start, count)")
        db.execute("INSERT INTO minutes VALUES (?, ?)", row.value)

    sources = [source_of(at(*range(first, 180, 6)), name=f"from-{first}") for first in (0, 3)]
    stages = counter(database, "10s", "tens"), counter(database, "1m", "minutes"), table
    run = run_pipeline(sources, *stages, disorder="5s", crashes=0.3, seed=seed)
    assert run.crashes >= 6
    assert (run.written, run.dead_letters) == ([[0, 20], [60, 20], [120, 20]], [])
    with closing(sqlite3.connect(tmp_path / "state.sqlite")) as reader:
        assert reader.execute("SELECT * FROM minutes").fetchall() == [(0, 20), (60, 20), (120, 20)]


def test_both_moments_come_even_for_one_record(database: SqliteDatabase) -> None:
    """Even one record gets a crash before its commit and a crash after it."""
    connections = []

    @transform(database=database)
    def count(value: int, state: State, db: sqlite3.Connection) -> int:
        connections.append(db)
        state.values("counts").add({"all": 1})
        return state.values("counts")["all"]

    run = run_pipeline(source_of([7]), count, crashes=0.001)
    assert (run.written, run.crashes) == ([1], 2)
    first, second = connections
    assert first is not second


@pytest.mark.long
def test_records_come_again_in_other_batches_and_count_once(capsys) -> None:
    """Crashes redeliver records in new batches, and the printed seed repeats the run."""
    calls: list[tuple[int, ...]] = []

    @transform
    def some(value: int) -> int | None:
        if value == 4:
            raise Reject("four")
        return None if value == 5 else value

    @sink
    def kept(values: list[int]) -> None:
        calls.append(tuple(values))

    run = run_pipeline(source_of(range(200)), some, kept, crashes=0.5)
    assert run.written == [0, 1, 2, 3, *range(6, 200)]
    assert (run.records_read, run.filtered, len(run.dead_letters)) == (200, 1, 1)
    assert max(Counter(itertools.chain(*set(calls))).values()) > 1
    assert f"seed={run.seed})" in capsys.readouterr().err
    first, calls[:] = list(calls), []
    assert run_pipeline(source_of(range(200)), some, kept, crashes=0.5, seed=run.seed) == run
    assert calls == first


def test_a_count_in_a_global_is_caught(database: SqliteDatabase) -> None:
    """Crashes expose state in a global, through wrong outputs or through NotRepeatable."""
    counts: Counter[str] = Counter()

    def numbered(word: str) -> int:
        counts[word] += 1
        return counts[word]

    @transform(database=database)
    def with_database(word: str, state: State) -> int:
        return numbered(word)

    words = source_of(["tea"] * 3)
    assert run_pipeline(words, with_database, duplicate=True).written == [1, 2, 3]
    counts.clear()
    assert run_pipeline(words, with_database, crashes=0.2, fresh=True).written != [1, 2, 3]
    with pytest.raises(
        NotRepeatable, match=r"numbered returned \d+ for tea, but \d+ on redelivery"
    ) as found:
        run_pipeline(words, transform(numbered), crashes=0.2, seed=11)
    assert found.value.__notes__ == ["run_pipeline(..., seed=11) repeats this run"]


def test_an_answer_that_depends_on_the_batch_is_caught() -> None:
    """A transform whose result depends on batch boundaries raises NotRepeatable."""

    @transform
    def distinct(values: list[int]) -> list[int | None]:
        return [None if one in values[:place] else one for place, one in enumerate(values)]

    with pytest.raises(NotRepeatable, match="nothing"):
        run_pipeline(source_of([1] * 50), distinct, crashes=0.2, seed=1)


def test_a_fresh_run_knows_nothing_of_earlier_ones(database: SqliteDatabase) -> None:
    """A second run gets the stored outputs unless it passes `fresh=True`."""

    @transform(database=database)
    def total(value: int, state: State) -> int:
        state.values("sums").add({"all": value})
        return state.values("sums")["all"]

    assert run_pipeline(source_of([1, 2]), total).written == [1, 3]
    assert run_pipeline(source_of([5, 5]), total).written == [1, 3]
    assert run_pipeline(source_of([5, 5]), total, fresh=True).written == [5, 10]


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"crashes": 3}, "from 0 to 1"),
        ({"disorder": "soon"}, "disorder: 'soon' is not a duration"),
        ({"disorder": -1}, "above 0"),
        ({"disorder": "1s"}, "source values has no event time"),
        ({"tick": "1s"}, "source values has no event time"),
        ({"tick": 0.0001}, "the minimum is 1ms"),
        ({"silence": "1h"}, "add one"),
    ],
)
def test_what_makes_no_sense_is_refused(asked: dict, said: str) -> None:
    """Invalid options are rejected with the reason."""
    with pytest.raises(SdkError, match=said):
        run_pipeline(source_of([1]), **asked)


def test_sources_need_names_of_their_own() -> None:
    """Sources need distinct names, or their record IDs would collide."""
    with pytest.raises(SdkError, match="several sources are named values"):
        run_pipeline([source_of([1]), source_of([2])])
