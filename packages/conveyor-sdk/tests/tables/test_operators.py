"""Edge cases, bad input and limits of `aggregate`, `deduplicate` and `join`, and their manual."""

import json
import re
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import numpy as np
import pyarrow as pa
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk import Record, sink, source, transform
from conveyor_sdk.destinations import PostgresDatabase, SqliteDatabase
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.state import session, sliding, tumbling
from conveyor_sdk.tables import (
    aggregate,
    combine,
    count,
    deduplicate,
    distinct_count,
    first,
    join,
    maximum,
    mean,
    total,
)
from conveyor_sdk.tables.operators import chunks, outbox
from conveyor_sdk.testing import PipelineRun, run_pipeline, source_of

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
HOURS = tumbling("1h")
PAGE = Path(__file__).parents[4] / "docs" / "aggregations.md"


def at(minute: float) -> datetime:
    return NOON + timedelta(minutes=minute)


def rows(minutes: list[float], **columns: Any) -> pa.Table:
    return pa.table({"at": list(map(at, minutes)), **columns})


def tables(*given: pa.Table, name: str = "tables") -> Source:
    @source(name=name, bounded=True, stable_offsets=True, event_time="at")
    async def read(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
        offset = 0
        for table in given:
            if offset >= (resume or 0):
                yield table, offset
            offset += len(table)

    return read


def values(result: PipelineRun, *names: str) -> list[tuple[Any, ...]]:
    return [tuple(row[name] for name in names) for row in result.written]  # type: ignore[index]


@pytest.fixture
def samples() -> dict[str, Any]:
    names: dict[str, Any] = {}
    for sample in re.findall(r'```python title="\w+.py"\n(.*?)```', PAGE.read_text(), re.DOTALL):
        exec(sample, names)
    return names


def test_the_manual_aggregates_hours_and_days(samples: dict[str, Any]) -> None:
    flights = rows([0, 5, 59, 60, 1000], origin=["JFK"] * 5, dep_delay=[2, 12, None, None, 1])
    hours = run_pipeline(tables(flights), samples["per_hour"])
    assert hours.written[0] == {
        "origin": "JFK",
        "window_start": at(0),
        "window_end": at(60),
        "flights": 3,
        "minutes": 14,
        "worst": 12,
    }
    assert values(hours, "flights", "minutes")[1:] == [(1, None), (1, 1)]
    days = run_pipeline(tables(flights), samples["per_hour"], samples["per_day"])
    assert values(days, "window_start", "flights", "busiest_hour") == [
        (at(-8 * 60), 4, 3),
        (at(16 * 60), 1, 1),
    ]


def test_the_manual_deduplicates_and_joins(samples: dict[str, Any]) -> None:
    orders = rows([0, 1, 60, 61, 62, 63], order_id=[7, 7, 7, 7, None, None])
    unique = run_pipeline(tables(orders), samples["unique"])
    assert values(unique, "at") == [(at(0),), (at(61),), (at(62),), (at(63),)]
    flights = tables(rows([70, 70], origin=["JFK", "LGA"]), name="flights")
    weather = tables(rows([0, 60, 120], origin=["JFK"] * 3, wind=[1, 2, 3]), name="weather")
    assert run_pipeline([flights, weather], samples["with_weather"]).written == [
        {"at": at(70), "origin": "JFK", "at_right": at(60), "wind": 2}
    ]


def test_records_are_aggregated_and_a_clock_closes_the_last_window() -> None:
    sales = [{"n": None}, {"n": 2}, {}, {"n": 0.5}]
    records = source_of([Record(one, event_time=at(n)) for n, one in enumerate(sales)])
    sums = aggregate("sums", window=HOURS, rows=count(), n=total("n"), kinds=distinct_count("n"))
    result = run_pipeline(records, sums, batch=1, tick="10m", silence="2h")
    assert values(result, "rows", "n", "kinds") == [(4, 2.5, 2)]


def test_records_are_joined_and_keep_their_event_time() -> None:
    @transform
    def timed(record: Record[dict[str, Any]]) -> list[object]:
        return [record.value["id"], record.value["paid"], record.event_time == at(1), record.type]

    records = [
        Record({"id": 1}, type="order", event_time=at(1)),
        Record({"id": 2}, type="order", event_time=at(1)),
        Record({"id": 1, "paid": 5}, type="payment", event_time=at(3)),
        Record({"id": 1}, type="refund", event_time=at(4)),
    ]
    paid = join("paid", left="order", right="payment", on="id", within=("0s", "10m"), how="left")
    result = run_pipeline(source_of(records), paid, timed)
    assert result.written == [[1, 5, True, "paid"], [2, None, True, "paid"]]
    (letter,) = result.dead_letters
    assert "has the type 'refund', but the join's sides are ['order', 'payment']" in letter.reason


@pytest.mark.parametrize(
    ("window", "lateness", "counts", "late"),
    [
        (HOURS, None, [1, 2], [2]),
        (HOURS, "1h", [2, 2], []),
        (sliding("2h", every="1h"), None, [1, 4, 2], []),
        (session("20m"), None, [1, 2], [2]),
        (session("55m"), None, [1, 3], []),  # Its own interval is closed, but it joins a session.
    ],
)
def test_late_rows(window: Any, lateness: Any, counts: list[int], late: list[int]) -> None:
    start = -50 if window == session("55m") else 0
    given = tables(rows([start, 70], id=[0, 1]), rows([71, 15.01], id=[3, 2]))
    sums = aggregate("sums", window=window, lateness=lateness, n=count())
    result = run_pipeline(given, sums, batch=1, max_out_of_orderness=0)
    assert [n for (n,) in values(result, "n")] == counts
    assert [json.loads(letter.payload)["id"] for letter in result.dead_letters] == late


def test_an_overflow_dead_letters_only_its_window() -> None:
    big = 2**63 - 1
    given = rows([0] * 6, key=list("aabbbc"), n=[big, big, big, big, -big, 1])
    sums = aggregate("sums", window=HOURS, by="key", n=total("n"))
    result = run_pipeline(tables(given), sums, crashes=0.3, seed=1)
    assert values(result, "key", "n") == [("b", big), ("c", 1)]
    (letter,) = result.dead_letters
    assert f"total(n) is {2 * big}, which overflows int64; convert column 'n'" in letter.reason
    means = run_pipeline(tables(given), aggregate("means", window=HOURS, by="key", n=mean("n")))
    assert values(means, "n")[0] == (float(big),)


def test_a_decimal_overflow_and_a_failing_function_are_dead_letters() -> None:
    huge = rows([0, 1], n=pa.array([Decimal(9 * 10**37)] * 2, pa.decimal128(38, 0)))
    result = run_pipeline(tables(huge), aggregate("sums", window=HOURS, n=total("n")))
    assert (result.written, len(result.dead_letters)) == ([], 1)
    halves = aggregate("halves", window=HOURS, n=combine("n", lambda one, other: one / other))
    given = tables(rows([0], n=[1]), rows([1], n=[2]), rows([70], n=[3]), rows([200], n=[4]))
    result = run_pipeline(given, halves, batch=1)
    assert values(result, "n") == [(3,), (4,)]
    assert "must return values of the column's type, int64" in result.dead_letters[0].reason


def test_other_types_survive() -> None:
    second = timedelta(seconds=1)
    given = rows(
        [0, 1, 2],
        day=pa.array([None] * 3, pa.date32()),
        took=[second, 3 * second, None],
        paid=[True, True, False],
        tags=[None, [{"a": 1}], []],
        name=["b", "ä", None],
    )
    measures: dict[str, Any] = {
        "sum": total("took"),
        "mean": mean("took"),
        "most": maximum("took"),
        "paid": total("paid"),
        "tags": first("tags"),
        "name": maximum("name"),
    }
    result = run_pipeline(tables(given), aggregate("all", window=HOURS, by="day", **measures))
    assert values(result, "day", *measures) == [
        (None, 4 * second, 2 * second, 3 * second, 2, [{"a": 1}], "ä")
    ]


def test_dictionaries_of_different_tables_may_exceed_their_index_type() -> None:
    kind = pa.dictionary(pa.int8(), pa.string())
    given = [
        rows([0] * 100, key=pa.array([f"{n}-{k}" for k in range(100)], kind)) for n in range(3)
    ]
    result = run_pipeline(tables(*given), aggregate("sums", window=HOURS, by="key", n=count()))
    assert len(set(values(result, "key"))) == 300


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"key": [1, 1], "n": ["x", "y"]}, "column 'n' has the type string, but this stage has"),
        ({"key": [1.0, 1.5], "n": [1, 1]}, "column 'key' has the type double, but this stage has"),
        ({"key": [[1], [1]], "n": [1, 1]}, "column 'key' has the nested type"),
        ({"key": [1, 1]}, "the input has no column 'n', only ['at', 'key']"),
    ],
)
def test_a_table_that_does_not_fit_is_rejected(columns: dict[str, Any], message: str) -> None:
    narrow = rows([0], key=pa.array([1], pa.int8()), n=pa.array([100], pa.int8()))
    given = tables(narrow, rows([1, 1], **columns), rows([2], key=[1], n=[2**40]))
    result = run_pipeline(given, aggregate("sums", window=HOURS, by="key", n=total("n")))
    assert values(result, "key", "n") == [(1, 2**40 + 100)]
    assert sum(letter.rows for letter in result.dead_letters) == 2
    assert message in result.dead_letters[0].reason


def test_durations_in_another_unit_are_rejected() -> None:
    given = [rows([0], took=pa.array([1], pa.duration(unit))) for unit in ("s", "ms")]
    result = run_pipeline(tables(*given), aggregate("sums", window=HOURS, took=total("took")))
    assert values(result, "took") == [(timedelta(seconds=1),)]
    assert "column 'took' has the type duration[ms]" in result.dead_letters[0].reason


def test_a_declared_schema_may_omit_the_time_column() -> None:
    given, schema = tables(rows([0, 1, 200], id=[1, 1, 1])), pa.schema({"id": pa.int32()})
    result = run_pipeline(given, deduplicate("unique", by="id", within="1h", schema=schema))
    assert result.written == [{"id": 1, "event_time": at(0)}, {"id": 1, "event_time": at(200)}]


def test_a_row_without_a_time_is_a_dead_letter() -> None:
    given = rows([0, 1, 2], paid=[at(61), None, datetime.max.replace(tzinfo=UTC)])
    result = run_pipeline(tables(given), aggregate("sums", window=HOURS, time="paid", n=count()))
    assert values(result, "window_start", "n") == [(at(60), 1)]
    assert ["column 'paid' is null or" in one.reason for one in result.dead_letters] == [True] * 2


@pytest.mark.parametrize(
    ("declare", "message"),
    [
        (lambda: aggregate("Sums", window=HOURS), "the name must have"),
        (lambda: aggregate("sums", window="1h"), "use tumbling"),  # type: ignore[arg-type]
        (lambda: aggregate("sums", window=HOURS, n=count), "use a measure"),  # type: ignore[arg-type]
        (lambda: aggregate("sums", window=HOURS, by="n", n=count()), "the column 'n' twice"),
        (lambda: aggregate("sums", window=HOURS, lateness="soon"), "not a duration"),
        (lambda: total(None), "takes the name of a column"),  # type: ignore[arg-type]
        (lambda: deduplicate("unique", by=[], within="1h"), "name one or more columns"),
        (lambda: join("pairs", left="a", right="a", on="id", within="1h"), "both sides"),
        (lambda: join("pairs", left="a", right="b", on="id", within=("1h", "2h")), "or negative"),
    ],
)
def test_invalid_declarations(declare: Callable[[], object], message: str) -> None:
    with pytest.raises(DefinitionError, match=message):
        declare()


def test_a_changed_declaration_stops_the_stage(tmp_path: Path) -> None:
    given = tables(rows([0], n=[1]), rows([1], n=[2]))
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        before = aggregate("sums", window=HOURS, database=database, n=total("n"))
        run_pipeline(given, before, records=1)
        changed = aggregate("sums", window=HOURS, database=database, n=maximum("n"))
        stopped = run_pipeline(given, changed, resume={"0": 1}, records=1)
        assert "the declaration has changed" in stopped.dead_letters[0].reason
        restored = aggregate("sums", window=HOURS, database=database, n=total("n"))
        assert values(run_pipeline(given, restored, resume={"0": 1}), "n") == [(3,)]


@pytest.mark.parametrize("change", [{"how": "left"}, {"within": "20m"}])
def test_a_changed_join_stops_the_stage(change: dict[str, Any], tmp_path: Path) -> None:
    given = tables(rows([0], id=[1]), rows([1], id=[2]))
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        options = {"left": "tables", "right": "other", "on": "id", "within": "10m"}
        run_pipeline(given, join("stage", database=database, **options), records=1)
        changed = join("stage", database=database, **options | change)
        stopped = run_pipeline(given, changed, resume={"0": 1}, records=1)
        assert "the declaration has changed" in stopped.dead_letters[0].reason


@pytest.mark.long
@pytest.mark.parametrize(
    "declare",
    [
        lambda **more: aggregate("stage", window=HOURS, by="id", n=count(), **more),
        lambda **more: aggregate("stage", window=tumbling("365d"), n=count(), **more),
        lambda **more: deduplicate("stage", by="id", within="10m", **more),
        lambda **more: join("stage", left="tables", right="other", on="id", within="10m", **more),
    ],
    ids=["closed windows", "one long window", "deduplicate", "join"],
)
def test_state_stays_bounded(declare: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "SMALL_CHUNKS_MAX", 4)
    given = tables(*[rows([20 * n] * 50, id=range(50 * n, 50 * n + 50)) for n in range(40)])
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        run_pipeline(given, declare(database=database), batch=1, records=2_000)
    with closing(sqlite3.connect(tmp_path / "state.sqlite")) as connection:
        stored = connection.execute(
            "SELECT value FROM conveyor_state WHERE name = 'table chunks' AND key != '\"index\"'"
        ).fetchall()
    assert 0 < len(stored) <= 5
    assert sum(len(chunks.from_text(text)) for (text,) in stored) <= 250


def test_state_in_postgresql_survives_crashes(postgresql: Any) -> None:
    given = tables(*[rows([30 * n, 30 * n], key=["a", None]) for n in range(12)])
    with closing(PostgresDatabase(make_database(postgresql, "operators"))) as database:
        sums = aggregate("sums", window=HOURS, by="key", database=database, n=count())
        result = run_pipeline(given, sums, crashes=0.3, seed=3, batch=2)
    expected = {(key, at(60 * hour), 2) for key in ("a", None) for hour in range(6)}
    assert len(result.written) == len(expected)
    assert set(values(result, "key", "window_start", "n")) == expected


@pytest.mark.parametrize("keys", [30_000, pytest.param(1_000_000, marks=pytest.mark.long)])
def test_many_open_keys_leave_in_bounded_responses(
    keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outbox, "EMITTED_BYTES", min(outbox.EMITTED_BYTES, 8 * keys))
    ids = np.random.default_rng(0).permutation(np.arange(3 * keys) % keys)
    times = pa.repeat(pa.scalar(NOON), 30_000)
    given = [pa.table({"at": times, "id": some}) for some in ids.reshape(-1, len(times))]
    received: list[pa.Table] = []

    @sink
    def collect(table: pa.Table) -> None:
        received.append(table)

    sums = aggregate("sums", window=HOURS, by="id", n=count())
    assert run_pipeline(tables(*given), sums, collect, batch=1).dead_letters == []
    assert max(map(len, received)) < keys / 3
    result = pa.concat_tables(received)
    assert np.array_equal(np.sort(result["id"]), np.arange(keys))
    assert result["n"].unique().to_pylist() == [3]


@pytest.mark.parametrize("units", [("us", "ns"), ("ns", "us")])
def test_mixed_timestamp_units_never_wrap_around(units: tuple[str, str]) -> None:
    times = {"us": datetime(9999, 12, 31, tzinfo=UTC), "ns": NOON}
    given = [rows([0], t=pa.array([times[unit]], pa.timestamp(unit, "UTC"))) for unit in units]
    stage = aggregate("latest", window=HOURS, n=count(), t=maximum("t"))
    result = run_pipeline(tables(*given), stage, batch=1)
    if units[0] == "us":
        assert values(result, "n", "t") == [(2, times["us"])]
    else:
        assert values(result, "n", "t") == [(1, NOON)]
        assert "does not fit timestamp[ns" in result.dead_letters[0].reason


def test_stored_integers_widen_to_decimals() -> None:
    given = rows([0], n=[2**63 - 1]), rows([1], n=[Decimal("0.5")])
    stage = aggregate("most", window=HOURS, most=maximum("n"), all=total("n"))
    result = run_pipeline(tables(*given), stage, batch=1)
    assert values(result, "most", "all") == [(2**63 - 1, 2**63 - Decimal("0.5"))]


def test_a_widening_that_would_make_stored_rows_unreadable_is_rejected() -> None:
    given = rows([0], n=[{"a": 1}]), rows([1], n=[{"a": Decimal("0.5")}])
    result = run_pipeline(tables(*given), aggregate("one", window=HOURS, n=first("n")), batch=1)
    assert values(result, "n") == [({"a": 1},)]


def test_uuids_are_keys() -> None:
    def ids(*numbers: int) -> pa.Table:
        return rows(
            [0] * len(numbers), id=pa.array([UUID(int=n).bytes for n in numbers], pa.uuid())
        )

    unique = deduplicate("unique", by="id", within="1h")
    each = aggregate("each", window=HOURS, by="id", n=count())
    result = run_pipeline(tables(ids(1, 1, 2, 3), ids(2)), unique, each, batch=1)
    assert sorted(values(result, "id", "n")) == [(UUID(int=n), 1) for n in (1, 2, 3)]
