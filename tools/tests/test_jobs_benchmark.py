"""The jobs benchmark rejects wrong output, and judges its targets correctly."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from whole_jobs import report
from whole_jobs.nexmark.events import write_stream
from whole_jobs.nexmark.expected import ExpectedOfQuery
from whole_jobs.nexmark.queries import QUERIES
from whole_jobs.results import Expected, WrongResultError
from whole_jobs.usage import Measurement

HOUR = "2013-01-01T10:00:00Z"
EWR = {"origin": "EWR", "window_start": HOUR, "flights": 2, "minutes": 5, "worst": 7}
JFK = {"origin": "JFK", "window_start": HOUR, "flights": 1, "minutes": 0, "worst": 0}


def write(file: Path, rows: list[dict]) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.fixture
def expected(tmp_path: Path) -> Expected:
    delays = [("EWR", 7), ("EWR", -2), ("EWR", None), ("JFK", 0), ("LGA", None)]
    flights = [{"origin": name, "dep_delay": delay, "time_hour": HOUR} for name, delay in delays]
    write(tmp_path / "flights.jsonl", flights)
    return Expected("hourly", tmp_path)


def test_only_committed_files_are_compared(expected: Expected, tmp_path: Path) -> None:
    write(tmp_path / "output" / "part-0", [JFK])
    for uncommitted in (".part-1.inprogress", "_conveyor/staged"):
        write(tmp_path / "output" / uncommitted, [EWR])
    with pytest.raises(WrongResultError, match="1 are missing"):
        expected.check(tmp_path / "output")
    write(tmp_path / "output" / "part-1", [EWR])
    expected.check(tmp_path / "output")


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ([EWR, JFK, JFK], "0 are missing, and 1 are unexpected"),
        ([EWR, EWR], "1 are missing.*JFK.*1 are unexpected"),
        ([EWR, {**JFK, "worst": None}], "1 are missing"),
        ([EWR, {**JFK, "window_start": "2013-01-01T11:00:00Z"}], "1 are missing"),
    ],
)
def test_wrong_output_is_rejected(
    expected: Expected, tmp_path: Path, rows: list[dict], message: str
) -> None:
    write(tmp_path / "output" / "hours.jsonl", rows)
    with pytest.raises(WrongResultError, match=message):
        expected.check(tmp_path / "output")


def test_targets_are_judged_by_the_median_time_and_the_highest_memory() -> None:
    tables = [Measurement(seconds, {}, {"a": 600, "b": seconds * 10}) for seconds in (9, 10, 50)]
    measured = {
        ("hourly", "tables"): tables,
        ("hourly", "flink"): [Measurement(21)],
        ("hourly", "duckdb"): [Measurement(2)],
    }
    flink, duckdb, memory = report.verdicts(measured)
    assert flink.startswith("met    hourly: tables takes 0.48 x the time of flink")
    assert duckdb.startswith("MISSED hourly: tables takes 5.00 x the time of duckdb")
    assert memory.startswith("MISSED hourly: tables peaks at 1,100 MiB")


def test_the_nexmark_mean_is_judged_only_with_all_queries() -> None:
    measured = {(job, "sql"): [Measurement(1)] for job in QUERIES}
    measured |= {(job, "flink"): [Measurement(0.5 if job == "q0" else 2)] for job in QUERIES}
    slowest, *_, mean = report.verdicts(measured)
    assert slowest.startswith("MISSED q0")
    assert mean.startswith("met    nexmark: sql has 1.80 x")
    del measured["q0", "sql"]
    assert list(report.verdicts(measured))[-1].startswith("       nexmark: sql has 2.00 x")


def test_bids_are_repeatable_ordered_and_skewed(tmp_path: Path) -> None:
    for name in "ab":
        write_stream("bid", 5000, tmp_path / name)
    a, b = ("".join(map(Path.read_text, sorted(tmp_path.glob(f"{name}/*")))) for name in "ab")
    bids = [json.loads(line) for line in a.splitlines()]
    assert (a, len(bids)) == (b, 4600)
    assert bids == sorted(bids, key=lambda bid: bid["date_time"])
    assert sum(bid["auction"] % 100 == 0 for bid in bids) == pytest.approx(2300, rel=0.1)
    assert sum(bid["bidder"] % 100 == 1 for bid in bids) == pytest.approx(3450, rel=0.1)


def test_the_last_upsert_of_each_key_is_compared(tmp_path: Path) -> None:
    auction = {"id": 1, "category": 10, "date_time": HOUR, "expires": HOUR}
    write(tmp_path / "auction" / "0.jsonl", [auction])
    write(tmp_path / "bid" / "0.jsonl", [{"auction": 1, "price": 7, "date_time": HOUR}])
    expected, output = ExpectedOfQuery("q4", tmp_path), tmp_path / "output"
    write(output / "part-1", [{"category": 10, "price": price} for price in (9, 7)])
    expected.check(output)
    write(output / "part-2", [{"category": 10, "price": 3}])
    with pytest.raises(WrongResultError, match="1 are missing"):
        expected.check(output)
