"""The samples of docs/state.md do what the page says."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.testing import run_pipeline, source_of

PAGE = (Path(__file__).parents[3] / "docs" / "state.md").read_text()
NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)


def at(minute: float, key: str, kind: str = "", **value: object) -> Record:
    """Return a record whose event time is `minute` minutes after noon."""
    return Record(value, key=key, type=kind, event_time=NOON + timedelta(minutes=minute))


@pytest.fixture
def samples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """Yield the names that the samples define, with empty states."""
    monkeypatch.setenv("CONVEYOR_STATE", str(tmp_path))
    names: dict[str, Any] = {}
    pattern = r'```python title="(?:clicks|late|payments|shops).py"\n(.*?)```'
    for sample in re.findall(pattern, PAGE, re.DOTALL):
        exec(sample, names)
    yield names
    for name in ("per_minute", "on_time", "paid", "open_shops"):
        names[name].database.close()


def test_clicks_are_counted_by_minute(samples: dict[str, Any]) -> None:
    """The sample counts correctly with an async handler whose record has no type hint."""
    clicks = source_of([at(0, "ada"), at(0.5, "ada"), at(0.7, "ben"), at(2, "ada"), at(3, "ada")])
    run = run_pipeline(clicks, samples["per_minute"], batch=1, duplicate=True)
    assert run.written == [
        {"user": "ada", "minute": NOON.isoformat(), "clicks": 2},
        {"user": "ben", "minute": NOON.isoformat(), "clicks": 1},
    ]


def test_a_late_record_is_routed_to_its_own_stage(samples: dict[str, Any]) -> None:
    """The handler catches `Late`, so the record does not become a dead letter."""
    clicks = source_of([at(0, "ada"), at(2, "ada"), at(3, "ada"), at(0.5, "ada", late=True)])
    run = run_pipeline(clicks, samples["on_time"], batch=1)
    assert {"late": True} in run.written
    assert not run.dead_letters


@pytest.mark.parametrize("disorder", [0, "1d"], ids=["closed by records", "closed by the end"])
def test_an_aggregate_has_the_time_of_its_hour(
    samples: dict[str, Any], disorder: int | str, caplog: pytest.LogCaptureFixture
) -> None:
    """An aggregate keeps its own hour although `groupby` has already read ahead."""

    @transform
    def timed(record: Record[dict]) -> list[object]:
        return [record.value["shops"], f"{record.event_time:%H:%M}"]

    sales = source_of([at(0, "a"), at(5, "b"), at(65, "a"), at(200, "a"), at(201, "b")])
    run = run_pipeline(sales, samples["open_shops"], timed, batch=1, max_out_of_orderness=disorder)
    assert run.written == [[2, "12:59"], [1, "13:59"], [2, "15:59"]]
    assert not caplog.messages


def test_equal_prices_are_no_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Prices are read from the state as decimals, so 1.10 equals 1.1."""
    monkeypatch.chdir(tmp_path)
    names: dict[str, Any] = {"__name__": __name__}
    sample = re.findall(r'```python title="prices.py"\n(.*?)```', PAGE, re.DOTALL)[0]
    exec(compile(sample, "prices.py", "exec", dont_inherit=True), names)
    offers = [{"product": "tea", "price": price} for price in ("1.10", "1.1", "1.20")]
    run = run_pipeline(source_of(offers), names["price_changes"])
    names["database"].close()
    assert [one["before"] for one in run.written] == [None, "1.1"]


@pytest.mark.parametrize("seed", range(3))
def test_orders_find_their_payments(samples: dict[str, Any], seed: int) -> None:
    """The join survives disorder and crashes; every third order is paid too late."""
    orders = [at(number, str(number), "order", id=number) for number in range(20)]
    payments = [
        at(number + (10 if number % 3 else 10.5), str(number), "payment", amount=number)
        for number in range(20)
    ]
    sources = [source_of(orders, name="orders"), source_of(payments, name="payments")]
    run = run_pipeline(
        sources, samples["paid"], disorder="15m", max_out_of_orderness="15m", crashes=0.2, seed=seed
    )
    assert run.crashes
    assert sorted(run.written, key=lambda order: order["id"]) == [
        {"id": number, "paid": number if number % 3 else None} for number in range(20)
    ]
