"""Seeded comparisons of `aggregate`, `deduplicate` and `join` with DuckDB.

Each run has random cuts, disorder, nulls and crashes. The size limits are tiny, so that chunks are
compacted and evicted, and results wait in the outbox.
"""

import json
import math
import operator
import random
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import duckdb
import pyarrow as pa
import pytest

from conveyor_sdk import source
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
    last,
    maximum,
    mean,
    minimum,
    total,
)
from conveyor_sdk.tables.operators import aggregation, chunks, interval_join, outbox
from conveyor_sdk.testing import PipelineRun, run_pipeline

SEEDS = [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6)]]
START = datetime(2024, 3, 29, 20, tzinfo=UTC)  # Berlin's clocks change on the 31st.
DISORDER_MINUTES = 90
SCHEMA = pa.schema(
    {
        "id": pa.int64(),
        "at": pa.timestamp("us", "UTC"),
        "shop": pa.dictionary(pa.int32(), pa.string()),
        "till": pa.binary(),
        "units": pa.int64(),
        "price": pa.decimal128(30, 2),
        "weight": pa.float64(),
    }
)
MEASURES = {
    "n": (count(), "count(*)"),
    "priced": (count("price"), "count(price)"),
    "units": (total("units"), "sum(units)"),
    "revenue": (total("price"), "sum(price)"),
    "mass": (total("weight"), "sum(weight)"),
    "average": (mean("units"), "avg(units)"),
    "cheapest": (minimum("price"), "min(price)"),
    "lightest": (minimum("weight"), "min(weight)"),
    "heaviest": (maximum("weight"), "max(weight)"),
    "opening": (first("price"), 'arg_min(price, "at")'),
    "closing": (last("units"), 'arg_max(units, "at")'),
    "weights": (distinct_count("weight"), "count(DISTINCT weight)"),
    "bits": (combine("units", operator.xor), "bit_xor(units)"),
}
WINDOWS = {
    "tumbling": (
        tumbling("2h"),
        """SELECT *, time_bucket(INTERVAL 2 HOUR, "at") AS s, s + INTERVAL 2 HOUR AS e FROM t""",
    ),
    "local days": (
        tumbling("1d", zone="Europe/Berlin"),
        """SELECT *, date_trunc('day', "at" AT TIME ZONE 'Europe/Berlin') AS day,
           day AT TIME ZONE 'Europe/Berlin' AS s,
           (day + INTERVAL 1 DAY) AT TIME ZONE 'Europe/Berlin' AS e FROM t""",
    ),
    "sliding": (
        sliding("5h", every="2h"),
        """SELECT *, time_bucket(INTERVAL 2 HOUR, "at") - to_hours(2 * back) AS s,
           s + INTERVAL 5 HOUR AS e FROM t, range(3) r(back) WHERE "at" < e""",
    ),
    "session": (
        session("100m"),
        """SELECT *, min("at") OVER w AS s, max("at") OVER w + INTERVAL 100 MINUTE AS e FROM (
             SELECT *, sum(begins) OVER (PARTITION BY shop, till ORDER BY "at") AS number FROM (
               SELECT *, coalesce("at" >= lag("at") OVER (PARTITION BY shop, till ORDER BY "at")
                 + INTERVAL 100 MINUTE, true)::INT AS begins FROM t))
           WINDOW w AS (PARTITION BY shop, till, number)""",
    ),
}


@pytest.fixture(autouse=True)
def tiny_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 2_000)
    monkeypatch.setattr(chunks, "SMALL_CHUNKS_MAX", 2)
    monkeypatch.setattr(chunks, "MERGED_BYTES_MIN", 3_000)
    monkeypatch.setattr(chunks, "CACHE_BYTES", 4_000)
    monkeypatch.setattr(outbox, "EMITTED_BYTES", 1_500)
    for module in (chunks, aggregation, interval_join):
        monkeypatch.setattr(module, "STEP_ROWS", 12)


def sales(chance: random.Random, rows: int, *, distinct_times: bool = True) -> pa.Table:
    """Return rows from three days, each at most `DISORDER_MINUTES` out of order."""

    def maybe(*values: object) -> object:
        return chance.choice([None, *values])

    minutes = sorted(chance.randrange(0, 72 * 60, 10) for _ in range(rows))
    return pa.Table.from_pylist(
        [
            {
                "id": number,
                "at": START
                + timedelta(minutes=minute - chance.randrange(0, DISORDER_MINUTES, 10))
                + timedelta(microseconds=number * distinct_times),
                "shop": maybe("north", "süd"),
                "till": maybe(b"\xff", b"\xff", b"\xff"),
                "units": maybe(chance.randrange(-5, 5), 2**53 + number),
                "price": maybe(Decimal("0.10"), Decimal(10**24 + number) / 100),
                "weight": maybe(0.0, -0.0, 0.5, 1.5, -2.25, 8.0, math.nan),
            }
            for number, minute in enumerate(minutes)
        ],
        SCHEMA,
    )


def source_for(name: str, table: pa.Table, chance: random.Random) -> Source:
    @source(name=name, bounded=True, stable_offsets=True, event_time="at")
    async def tables(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
        offset = resume or 0
        while offset < len(table):
            some = table.slice(offset, chance.choice([1, 3, 10, 30]))
            yield some, offset
            offset += len(some)

    return tables


def run(sources: list[Source], *stages: Any, seed: int, waits: bool = True) -> PipelineRun:
    disorder = f"{DISORDER_MINUTES + 1}m" if waits else 0
    return run_pipeline(
        sources, *stages, seed=seed, crashes=0.15, batch=2, max_out_of_orderness=disorder
    )


def sql(query: str, **tables: pa.Table) -> list[dict[str, Any]]:
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute("SET TimeZone = 'UTC'")
        for name, table in tables.items():
            connection.register(name, table)
        rows: list[dict[str, Any]] = pa.table(connection.sql(query)).to_pylist()
        return rows


def bag(rows: Iterable[Any]) -> Counter[frozenset[tuple[str, object]]]:
    def comparable(value: object) -> object:
        if isinstance(value, datetime):
            return value.astimezone(UTC)
        return f"{value + 0.0:.9e}" if isinstance(value, float) else value

    return Counter(frozenset((k, comparable(v)) for k, v in row.items()) for row in rows)


def without_late(table: pa.Table, result: PipelineRun) -> pa.Table:
    assert all(" is late: " in letter.reason for letter in result.dead_letters)
    late = {json.loads(letter.payload)["id"] for letter in result.dead_letters}
    return table.filter([number not in late for number in table["id"].to_pylist()])


def aggregated(kind: str, table: pa.Table) -> list[dict[str, Any]]:
    measures = ", ".join(f'{text} AS "{name}"' for name, (_, text) in MEASURES.items())
    return sql(
        f"SELECT shop::TEXT AS shop, till, s AS window_start, e AS window_end, {measures}"
        f" FROM ({WINDOWS[kind][1]}) GROUP BY ALL",
        t=table,
    )


def aggregating(kind: str) -> Any:
    measures: dict[str, Any] = {name: measure for name, (measure, _) in MEASURES.items()}
    return aggregate("sums", window=WINDOWS[kind][0], by=["shop", "till"], **measures)


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", WINDOWS)
def test_aggregate(kind: str, seed: int) -> None:
    chance = random.Random(seed)
    table = sales(chance, 200)
    result = run([source_for("sales", table, chance)], aggregating(kind), seed=seed)
    assert result.dead_letters == []
    assert bag(result.written) == bag(aggregated(kind, table))


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_each_row_is_counted_or_is_a_late_dead_letter(seed: int) -> None:
    chance = random.Random(seed)
    table = sales(chance, 500)
    sources = [source_for("sales", table, chance)]
    result = run(sources, aggregating("tumbling"), seed=seed, waits=False)
    assert result.dead_letters
    assert bag(result.written) == bag(aggregated("tumbling", without_late(table, result)))


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["tumbling", "sliding", "session"])
def test_no_result_is_late_for_a_downstream_aggregation(kind: str, seed: int) -> None:
    chance = random.Random(seed)
    table = sales(chance, 200)
    again = aggregate("again", window=tumbling("10m"), windows=count(), rows=total("n"))
    sums = aggregate("sums", window=WINDOWS[kind][0], by=["shop", "till"], n=count())
    result = run([source_for("sales", table, chance)], sums, again, seed=seed)
    assert result.dead_letters == []
    expected = sql(
        f"""SELECT time_bucket(INTERVAL 10 MINUTE, window_{"end" if kind == "session" else "start"})
            AS window_start, count(*) AS windows, sum(n) AS rows FROM t GROUP BY 1""",
        t=pa.Table.from_pylist(aggregated(kind, table)),
    )
    ends = [{**row, "window_end": row["window_start"] + timedelta(minutes=10)} for row in expected]
    assert bag(result.written) == bag(ends)


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("how", ["inner", "left"])
@pytest.mark.parametrize("within", [(-60, 0), (0, 180), (-240, -60)])
def test_join(within: tuple[int, int], how: Any, seed: int) -> None:
    chance = random.Random(seed)
    left = sales(chance, 150, distinct_times=False)
    right = sales(chance, 150, distinct_times=False).select(["id", "at", "shop", "till"])
    right = right.append_column("id_right", right["id"])
    joined = join(
        "pairs",
        left="sales",
        right="visits",
        on=["shop", "till"],
        within=(f"{within[0]}m", f"{within[1]}m"),
        how=how,
        right_schema=right.schema,
    )
    distinct = deduplicate("on-time", by=["id", "id_right"], within="0s")  # Rejects late results.
    sources = [source_for("sales", left, chance), source_for("visits", right, chance)]
    result = run(sources, joined, distinct, seed=seed)
    assert result.dead_letters == []
    expected = sql(
        f"""SELECT l.*, r.id AS id_right_right, r."at" AS at_right, r.id_right FROM l {how} JOIN r
            ON l.shop = r.shop AND l.till = r.till AND r."at"
            BETWEEN l."at" + to_minutes({within[0]}) AND l."at" + to_minutes({within[1]})""",
        l=left,
        r=right,
    )
    assert bag(result.written) == bag(expected)


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("minutes", [0, 40, 600])
def test_deduplicate(minutes: int, seed: int) -> None:
    """A row passes exactly if no earlier row that passed is close to it."""
    chance = random.Random(seed)
    table = sales(chance, 300, distinct_times=False)
    unique = deduplicate("unique", by=["shop", "till"], within=f"{minutes}m")
    result = run([source_for("sales", table, chance)], unique, seed=seed)
    assert result.dead_letters == []
    expected = sql(
        f"""SELECT * FROM t WHERE NOT EXISTS (
              FROM passed p WHERE p.id < t.id AND p.shop = t.shop AND p.till = t.till
              AND abs(date_diff('minute', p."at", t."at")) <= {minutes})""",
        t=table,
        passed=pa.Table.from_pylist(result.written, SCHEMA),
    )
    assert len(expected) < len(table)
    assert bag(result.written) == bag(expected)
