"""Runs a query as a stage and in plain DuckDB, and compares the two."""

from __future__ import annotations

import json
import tempfile
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from random import Random

import duckdb
import pyarrow as pa

from conveyor_sdk.carrier.end_of_input import TICK
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.wire_records import wire_records
from conveyor_sql.macros import MACROS
from conveyor_sql.planning.planner import plan_query
from sql_harness.differential.delivery import Delivery
from sql_harness.differential.inputs import BAD_CODE, Inputs
from sql_harness.differential.queries import Query


def check(chance: Random, query: Query, inputs: Inputs) -> None:
    """Assert that a stage emits DuckDB's result in time, and then holds no rows.

    Raises:
        QueryError: The planner rejects the query.
    """
    times = dict.fromkeys(query.streams, "seen") if inputs.declares_time else {}
    key = plan_query(
        query.text, references=["rates"], event_times=times, time_zone=inputs.zone
    ).upsert_key
    last = max((one.row["seen"] for one in inputs.events), default=inputs.moment)
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Delivery(chance, query, inputs, Path(directory))) as run,
    ):
        run.send_events()
        run.flush(last + inputs.lateness + timedelta(hours=query.delay_hours), TICK)
        in_time, stored = len(run.results), run.stored()
        run.flush(datetime.max.replace(tzinfo=UTC))
    _compare(query, inputs, run, key)
    # An aggregate of no rows at all is known only at the end.
    assert in_time == len(run.results) or (key == () and not in_time), "results wait for the end"
    leaked = [one for one in stored if key is None or "chunks" in one[0]]
    assert not leaked, f"state is not released: {leaked}"


def _compare(query: Query, inputs: Inputs, run: Delivery, key: tuple[str, ...] | None) -> None:
    events = [one for one in inputs.events if one not in run.rejected]
    with duckdb.connect(config={"threads": 1}) as db:
        db.execute(f"SET TimeZone = '{inputs.zone}'; {MACROS}")
        db.from_arrow(inputs.rates).create("rates")
        for stream in query.streams:
            rows = [one.row for one in events if one.stream == stream]
            db.from_arrow(pa.Table.from_pylist(rows, inputs.schema)).create(stream)
        # DuckDB may cast a row that the stage has filtered out. Any use of the value shows.
        text = query.text.replace("code::", f"replace(code, '{BAD_CODE}', '777')::")
        db.execute(f"CREATE TABLE expected AS {text}")
        expected = db.table("expected")
        types = [str(one).replace("HUGEINT", "BIGINT") for one in expected.types]
        # Otherwise, a result can precede the first value of a column, which then has no type.
        knows_types = inputs.declares_types or (not inputs.as_json and len(query.streams) == 1)
        for table in {one.schema: one for one in run.results}.values():
            names = table.column_names
            assert names == expected.columns, f"the names are {names}, not {expected.columns}"
            if knows_types and events:
                found = list(map(str, db.from_arrow(table).types))
                assert found == types, f"the types are {found}, not {types}"
        whole = expected.to_arrow_table()
    rows = [row for table in run.results for row in table.to_pylist()]
    wanted = Counter(map(_comparable, whole.to_pylist()))
    if run.payloads:
        rows = [row for table in run.results for row in _as_json(table)]
        rows += map(json.loads, run.payloads)
        wanted = Counter(map(_comparable, _as_json(whole)))
    if key is not None:
        rows = list({_comparable([row[name] for name in key]): row for row in rows}.values())
    emitted = Counter(map(_comparable, rows))
    assert emitted == wanted, (
        f"the rows differ: {emitted.total()} emitted, {wanted.total()} expected\n"
        f"missing: {list(wanted - emitted)[:3]}\nextra: {list(emitted - wanted)[:3]}"
    )


def _as_json(table: pa.Table) -> list[dict[str, object]]:
    return [json.loads(one.payload) for one in wire_records(table, Columns(), 0)]


def _comparable(value: object) -> object:
    """Make a value hashable. The last bits of a float depend on the order of the rows."""
    match value:
        case dict():
            return _comparable(list(value.items()))
        case list() | tuple():
            return tuple(map(_comparable, value))
        case float():
            return Decimal(f"{value:.9f}") if value == value else "NaN"  # noqa: PLR0124
        case datetime() if value.tzinfo:  # Python takes a repeated local time for the same moment.
            return value.astimezone(UTC).isoformat()
    return value
