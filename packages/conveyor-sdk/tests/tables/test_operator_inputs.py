"""What declared operators make of lost event times, mixed key types and untyped JSON records."""

import operator
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

from conveyor_sdk import Record, source, transform
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import aggregate, combine, count, deduplicate, join, maximum, total
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
HOURS = tumbling("1h")


def tables(*columns: pa.Array, name: str = "tables", apart: int = 0) -> Source:
    """Return a source with one table for each array, which becomes the column `k`."""

    @source(name=name, bounded=True, stable_offsets=True, event_time="at")
    async def read(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
        for number, column in enumerate(columns):
            times = [NOON + timedelta(hours=apart * row) for row in range(len(column))]
            yield pa.table({"at": times, "k": column}), 100 * number

    return read


@transform
def undated(table: pa.Table) -> pa.Table:
    return table.drop_columns("at")


@transform
def each_row(row: dict[str, int]) -> dict[str, int]:
    return row


@transform(row_for_row=True)
def each_table(table: pa.Table) -> pa.Table:
    return table


@transform
def dated_again(row: dict[str, int]) -> Record[dict[str, int]]:
    return Record(row, event_time=NOON + timedelta(hours=row["k"]))


@pytest.mark.parametrize("between", [[], [each_row], [each_row, each_table]])
def test_lost_event_times_are_rejected_in_tables_and_in_records(between: list[Any]) -> None:
    hours = aggregate("hours", window=HOURS, n=count())
    result = run_pipeline(tables(pa.array([0, 1]), apart=1), undated, *between, hours)
    assert not result.written
    assert result.dead_letters
    assert all("transform undated has no event-time" in one.reason for one in result.dead_letters)


def test_a_handler_can_restore_lost_event_times() -> None:
    hours = aggregate("hours", window=HOURS, n=count())
    result = run_pipeline(tables(pa.array([0, 1]), apart=1), undated, dated_again, hours)
    assert [row["n"] for row in result.written] == [1, 1]


def joined(left: pa.Array, right: pa.Array) -> Any:
    both = join("both", left="l", right="r", on="k", within="1h")
    return run_pipeline([tables(left, name="l"), tables(right, name="r")], both)


@pytest.mark.parametrize("is_swapped", [False, True])
@pytest.mark.parametrize(
    ("one", "other"),
    [
        (pa.array([7, 8, 2**63 - 1]), pa.array([Decimal("7.00"), Decimal("8.01")])),
        (pa.array([7, -1]), pa.array([7, 2**64 - 1], pa.uint64())),
        (pa.array([7, -1], pa.int8()), pa.array([7, 255], pa.uint8())),
        (pa.array([7, 8]), pa.array([Decimal(7), Decimal("8.5")], pa.decimal128(38, 30))),
        (pa.array([7, 0.1], pa.float32()), pa.array([7, 0.1])),
    ],
)
def test_join_keys_are_compared_by_value(one: pa.Array, other: pa.Array, is_swapped: bool) -> None:
    result = joined(*((other, one) if is_swapped else (one, other)))
    assert not result.dead_letters
    assert [Decimal(row["k"]) for row in result.written] == [7]


def test_join_keys_that_cannot_be_compared_exactly_are_rejected() -> None:
    (letter,) = joined(pa.array([7]), pa.array([7.0])).dead_letters
    assert "'k' has the type int64 on the left and double on the right" in letter.reason


@pytest.mark.parametrize("step", [1, -1])
def test_a_float_never_rounds_a_large_integer(step: int) -> None:
    columns = [pa.array([2**60 + 1]), pa.array([0.5])][::step]
    result = run_pipeline(tables(*columns), aggregate("top", window=HOURS, k=maximum("k")))
    assert [row["k"] for row in result.written] == columns[0].to_pylist()
    assert "integers beyond 2**53" in result.dead_letters[0].reason


def test_combine_takes_all_unsigned_integers() -> None:
    flags = aggregate("flags", window=HOURS, k=combine("k", operator.or_))
    result = run_pipeline(tables(pa.array([2**63, 1], pa.uint64())), flags)
    assert [row["k"] for row in result.written] == [2**63 + 1]


MIXED = [
    {"k": 1, "n": "x"},
    {"k": 1, "n": 2},
    {"k": 1.5, "n": 4},
    {"k": 2, "n": 2**60 + 1, "more": True},
    {"k": 3, "n": 0.5},
    {"k": 1},
    {"k": "a", "n": 1},
    {"k": 1, "n": 3},
]


def outcome(stage: Any, **options: Any) -> tuple[str, int]:
    records = source_of([Record(one, event_time=NOON) for one in MIXED])
    result = run_pipeline(records, stage, **options)
    return repr(result.written), len(result.dead_letters)


@pytest.mark.long
@pytest.mark.parametrize("options", [{"batch": 3}, {"batch": 100}, {"crashes": 0.3, "seed": 1}])
def test_results_of_records_do_not_depend_on_batching(options: dict[str, Any]) -> None:
    for declare in (
        lambda: aggregate("sums", window=HOURS, by="k", rows=count(), n=total("n")),
        lambda: deduplicate("unique", by="k", within="1h"),
    ):
        assert outcome(declare(), **options) == outcome(declare(), batch=1)


def test_a_rejected_record_does_not_change_the_inferred_types() -> None:
    records = source_of([Record(one, event_time=NOON) for one in MIXED])
    result = run_pipeline(records, aggregate("sums", window=HOURS, by="k", n=total("n")))
    assert [(row["k"], row["n"]) for row in result.written] == [(1, 5), (2, 2**60 + 1)]
    assert len(result.dead_letters) == 4


def test_ticks_close_the_windows_of_a_silent_source_once() -> None:
    records = source_of([Record({"k": 1}, event_time=NOON)] * 3)
    hours = aggregate("hours", window=HOURS, n=count())
    result = run_pipeline(records, hours, tick="10m", silence="2h", crashes=0.3, seed=1)
    assert [row["n"] for row in result.written] == [3]
