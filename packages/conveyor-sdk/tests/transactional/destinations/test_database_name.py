"""A service reports which database it has, and rejects calls for another one."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from harness.servers.postgresql import make_database
from harness.staged_files import StagedFiles

from conveyor_sdk import sink, transform
from conveyor_sdk._runtime.servicers import ServiceDescribed
from conveyor_sdk.databases import (
    Database,
    FileDatabase,
    PostgresDatabase,
    SqliteDatabase,
    TwoPhaseDatabase,
)
from conveyor_sdk.destinations import database_name
from conveyor_sdk.destinations.database_name import NOT_REACHED, DatabaseName
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.wire import record_pb2, sink_pb2


@pytest.fixture
def opened() -> Iterator[list[Database]]:
    """A list of databases to close at teardown."""
    databases: list[Database] = []
    yield databases
    for one in databases:
        one.close()


def said(name: DatabaseName, but: str = NOT_REACHED) -> str:
    """Poll the name as a sidecar does, until it differs from `but`."""
    end_s = time.monotonic() + 30
    while (found := asyncio.run(name.said())) == but:
        assert time.monotonic() < end_s
        time.sleep(0.01)
    return found


@pytest.mark.parametrize("kind", ["sqlite", "files", "two-phase"])
def test_a_name_lasts_as_long_as_its_disk(kind: str, tmp_path: Path, opened: list[Any]) -> None:
    def on(disk: str) -> str:
        folder = tmp_path / disk
        folder.mkdir(exist_ok=True)
        database = FileDatabase(folder / "out") if kind == "files" else SqliteDatabase(folder / "a")
        if kind == "two-phase":
            database = TwoPhaseDatabase("files", StagedFiles(tmp_path / "target"), database)
        opened.append(database)
        return said(DatabaseName(database))

    first = on("first")
    assert on("first") == first
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    assert on("copy") != first
    assert on("copy").partition("@")[0] == first.partition("@")[0] != on("new").partition("@")[0]


def test_processes_that_begin_at_once_draw_one_name(postgresql: str, opened: list[Any]) -> None:
    uri = make_database(postgresql, "named")
    opened += [PostgresDatabase(uri) for _ in range(4)]
    with ThreadPoolExecutor(len(opened)) as threads:
        (name,) = set(threads.map(said, map(DatabaseName, opened)))
    assert name.startswith("db-")


def test_a_service_is_described_while_its_database_is_away(
    tmp_path: Path, opened: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Describe works without the database, and an idle process notices a replaced file."""
    monkeypatch.setattr(database_name, "FRESH_S", 0)
    file = tmp_path / "disk" / "a.sqlite"
    opened.append(SqliteDatabase(file))
    service = sink(name="out", database=opened[0])(lambda word, db: None)

    async def described() -> str:
        asked = ServiceDescribed(service)
        while (description := await asked.description()) is None:
            pass
        return description.database

    assert asyncio.run(described()) == NOT_REACHED
    file.parent.mkdir()
    first = said(service.database_name)
    assert asyncio.run(described()) == first
    file.unlink()
    assert said(service.database_name, but=first).partition("@")[0] != first.partition("@")[0]


@pytest.mark.parametrize("declare", [sink, transform])
def test_records_for_another_database_wait(declare: Any, target: Any, call_of: Any) -> None:
    @declare(database=target.database)
    def count(word: str, db: Any) -> None:
        db.execute(target.add, (word,))

    def failures(database: str) -> list[record_pb2.Failure]:
        request = sink_pb2.SinkRequest.FromString(call_of([0]))
        request.call.database = database
        parse = SinkRequest.parse if declare is sink else TransformRequest.parse
        answer = asyncio.run(count.answer(parse(request.SerializeToString())))
        return list(sink_pb2.SinkResponse.FromString(answer).failures)

    (failure,) = failures("db-lost")
    assert failure.kind == record_pb2.FAILURE_KIND_BUSY
    assert "uses the database db-lost, but this instance has a new, empty one" in failure.reason
    own = said(count.database_name).partition("@")[0]
    assert f"this instance has {own}" in failures("db-lost")[0].reason
    assert not target.totals
    assert not failures(own)
    assert target.totals == {"0": 1}


def test_a_slow_sink_is_not_said_to_list_partitions(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    service = sink(name="out")(lambda word: None)
    monkeypatch.setattr("conveyor_sdk._runtime.servicers.DESCRIBED_IN_S", 0)
    monkeypatch.setattr(service, "describe", asyncio.Event().wait)
    assert asyncio.run(ServiceDescribed(service).description()) is None
    assert "sink out is not offered yet: its description was not ready in time" in caplog.text
