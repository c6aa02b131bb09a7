"""Handlers write each row to a file exactly once, wherever the process crashes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from conveyor_sdk import Busy, Reject, sink
from conveyor_sdk.databases import FileDatabase, Files
from conveyor_sdk.destinations.files import destination as files
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import sink_pb2

ORDERS = [{"city": "Köln", "sum": 3}, {"city": "Nice", "sum": 4}, {"city": "Köln", "sum": 5}]


def by_city(folder: Path) -> Sink:
    """Return a sink that writes one file for each city."""

    @sink(database=FileDatabase(folder))
    def save(orders: list[dict[str, Any]], db: Files) -> None:
        for order in orders:
            db.write(order, f"{order['city']}.csv")

    return save


def texts(folder: Path) -> dict[str, str]:
    """Return what an external reader sees in a directory."""
    found = [path for path in folder.rglob("*") if path.is_file() and path.name[0] != "."]
    return {str(path.relative_to(folder)): path.read_text() for path in found}


def test_rows_stand_in_files_by_name(tmp_path: Path) -> None:
    """Each row is written once despite duplicated batches and a restart."""
    for _ in range(2):
        run = run_pipeline(source_of(ORDERS), by_city(tmp_path / "sums"), duplicate=True)
        assert not run.dead_letters
    assert texts(tmp_path / "sums") == {
        "Köln.csv": "city,sum\nKöln,3\nKöln,5\n",
        "Nice.csv": "city,sum\nNice,4\n",
    }


def test_what_a_row_is_decides_what_its_line_is(tmp_path: Path) -> None:
    """Rows are written as JSON, text or CSV, and existing files are appended to."""
    (tmp_path / "old.csv").write_text("a,b\n1,2")

    @sink(database=FileDatabase(tmp_path))
    def save(_: int, db: Files) -> None:
        db.write({"a": "x\ny", "b": None}, "day/rows.jsonl")
        db.write("as it is", "notes.txt")
        db.write({"b": 'say "hi"'}, "old.csv")

    run_pipeline(source_of([1]), save)
    assert texts(tmp_path) == {
        "day/rows.jsonl": '{"a":"x\\ny","b":null}\n',
        "notes.txt": "as it is\n",
        "old.csv": 'a,b\n1,2\n,"say ""hi"""\n',
    }


def test_what_fails_has_written_nothing(tmp_path: Path) -> None:
    """A failed record leaves neither a row nor a file."""

    @sink(database=FileDatabase(tmp_path))
    def save(order: dict[str, Any], db: Files) -> None:
        db.write(order, "all.csv")
        db.write(order, order.get("file", "more.csv"))
        if order.get("sum") == 4:
            raise Reject("not this one")

    strange = [
        {"city": "Bonn", "sum": 1, "tax": 2},
        *({"file": name} for name in ("../x", ".x", "")),
    ]
    run = run_pipeline(source_of([*ORDERS, *strange]), save, attempts=1)
    reasons = " ".join(letter.reason for letter in run.dead_letters)
    assert "not this one" in reasons
    assert "the file has the columns city, sum, but the row also has tax" in reasons
    assert texts(tmp_path) == dict.fromkeys(["all.csv", "more.csv"], "city,sum\nKöln,3\nKöln,5\n")


class Killed(BaseException):
    """Simulates the death of the process at the point where it is raised."""


@pytest.mark.asyncio
@pytest.mark.parametrize("moment", range(8))
async def test_a_process_may_die_at_every_step(
    tmp_path: Path, call_of: Callable[..., bytes], monkeypatch: pytest.MonkeyPatch, moment: int
) -> None:
    """A crash during a write or around the commit loses and duplicates no row."""

    def numbers() -> Sink:
        @sink(database=FileDatabase(tmp_path))
        def save(batch: list[int], db: Files) -> None:
            for number in batch:
                db.write(str(number), "even" if number % 2 == 0 else "odd")

        return save

    await numbers().answer(SinkRequest.parse(call_of([0, 1, 2])))
    steps = 0
    write, commit = files.write_through, SqliteDatabase._commit

    def step() -> bool:
        nonlocal steps
        steps += 1
        return steps == moment

    def torn(path: Path, mode: str, data: bytes) -> None:
        dies = step()
        write(path, mode, data[: len(data) // 2] if dies else data)
        if dies:
            raise Killed

    def around(*arguments: Any) -> None:
        if step():
            raise Killed
        commit(*arguments)
        if step():
            raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(files, "write_through", torn)
        patch.setattr(SqliteDatabase, "_commit", around)
        answer = await numbers().answer(SinkRequest.parse(call_of([3, 4, 5])))
        assert steps == (moment or 7)
        assert bool(sink_pb2.SinkResponse.FromString(answer).failures) == bool(moment)
    for offsets in ([3, 4, 5], [6, 7]):
        await numbers().answer(SinkRequest.parse(call_of(offsets)))
    assert texts(tmp_path) == {"even": "0\n2\n4\n6\n", "odd": "1\n3\n5\n7\n"}


def test_notes_that_were_deleted_say_nothing_of_the_files(tmp_path: Path) -> None:
    """After the deduplication database is deleted, existing rows are not truncated."""

    @sink(database=FileDatabase(tmp_path))
    def save(value: int, db: Files) -> None:
        db.write(str(value), "./all" if value % 2 else "all")

    run_pipeline(source_of([1, 2]), save)
    (tmp_path / ".conveyor.sqlite").unlink()
    with (tmp_path / "all").open("a") as file:
        file.write("mine\n")
    for _ in range(2):
        run_pipeline(source_of([1, 2]), save)
    assert texts(tmp_path) == {"all": "1\n2\nmine\n1\n2\n"}


def test_a_disk_that_is_full_has_records_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Records wait for a full disk without using an attempt."""
    write, tries = files.write_through, 0

    def full(path: Path, mode: str, data: bytes) -> None:
        nonlocal tries
        tries += 1
        if tries in {2, 3}:
            write(path, mode, data[:3])
            raise OSError(28, "No space left on device")
        write(path, mode, data)

    monkeypatch.setattr(files, "write_through", full)
    run = run_pipeline(source_of(ORDERS), by_city(tmp_path), attempts=1)
    assert not run.dead_letters
    assert texts(tmp_path)["Nice.csv"] == "city,sum\nNice,4\n"
    (tmp_path / "file").touch()
    with pytest.raises(Busy, match="file"):
        FileDatabase(tmp_path / "file").transaction().__enter__()
