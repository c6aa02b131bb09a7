"""The samples of docs/tables.md and the inference example do what their pages say."""

import json
import re
import runpy
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from conveyor_sdk.testing import run_pipeline, source_of

ROOT = Path(__file__).parents[4]
EXAMPLE = ROOT / "examples" / "inference"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def example(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.syspath_prepend(EXAMPLE)
    return runpy.run_path(str(EXAMPLE / "scoring.py"))


def sample(title: str) -> dict[str, Any]:
    page = (ROOT / "docs" / "tables.md").read_text()
    [code] = re.findall(rf'```python title="{title}"\n(.*?)```', page, re.DOTALL)
    names: dict[str, Any] = {}
    exec(code, names)
    return names


def selected(path: str, query: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as db:
        return db.execute(query).fetchall()


def test_delayed_flights_are_saved_once() -> None:
    hours = [datetime(2013, 1, 1, hour, tzinfo=UTC) for hour in range(3)]
    flights = {"origin": ["EWR", "JFK", "LGA"], "time_hour": hours, "dep_delay": [20, None, 3]}
    pq.write_table(pa.table(flights), "flights.parquet")
    names = sample("delays.py")
    result = run_pipeline(names["flights"], names["delayed"], names["save"], crashes=0.2)
    assert selected("flights.db", "SELECT origin, dep_delay FROM delays") == [("EWR", 20)]
    assert (result.records_read, result.filtered) == (3, 2)


def test_orders_are_priced_and_a_negative_one_is_rejected() -> None:
    orders = source_of([{"qty": 3, "price": 0.1}, {"qty": -1, "price": "2"}])
    result = run_pipeline(orders, sample("prices.py")["priced"])
    assert result.written == [{"qty": 3, "price": "0.10", "total": str(Decimal("0.30"))}]
    assert [letter.reason for letter in result.dead_letters] == ["qty is negative"]


@pytest.mark.long
def test_the_example_scores_every_flight_once_and_predicts_well(example: dict[str, Any]) -> None:
    services = (example[name] for name in ("departures", "scored", "scores"))
    run_pipeline(*services, resume={"0": 94_000}, crashes=0.2)
    scores = selected("scores.sqlite", "SELECT id, p_late FROM scores ORDER BY id")
    assert [flight for flight, _ in scores] == list(range(94_000, 100_000))
    truth = example["flights"](95_000, 5_000)["is_late"].to_pylist()
    hits = sum((p > 0.5) == late for (_, p), late in zip(scores[1_000:], truth, strict=True))
    assert hits > 0.85 * 5_000 > max(truth.count(True), truth.count(False))


def test_the_example_dead_letters_a_flight_with_a_missing_feature(example: dict[str, Any]) -> None:
    flights = example["flights"](0, 20).to_pylist()
    flights[7]["wind_speed"] = None
    result = run_pipeline(source_of(flights), example["scored"])
    assert len(result.written) == 19
    assert [json.loads(letter.payload)["id"] for letter in result.dead_letters] == [7]
