"""Targets that commit in two phases, with their decisions in SQLite and in PostgreSQL."""

from __future__ import annotations

import asyncio
import re
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from typing import Any

import psycopg
import pytest
from harness.servers.postgresql import make_database
from harness.staged_files import STEPS, StagedFiles

from conveyor_sdk import DefinitionError, Reject, sink, transform
from conveyor_sdk.databases import (
    FileDatabase,
    PendingRows,
    PostgresDatabase,
    SqliteDatabase,
    TwoPhaseDatabase,
)
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import record_pb2, sink_pb2


class Killed(BaseException):
    """Aborts a call without cleanup, as the death of its process would."""


class TellingFiles(StagedFiles):
    def committed(self, token: str) -> bool:
        return (self._folder / f"{token}.rows").exists()


def exporting(files: StagedFiles, decisions: Any, name: str = "files", **more: Any) -> Sink:
    @sink(database=TwoPhaseDatabase(name, files, decisions, **more))
    def export(word: str, db: PendingRows) -> None:
        db.write(word)
        if word == "bad":
            raise Reject("no such word")

    return export


def failures_of(export: Sink, call: bytes) -> Sequence[record_pb2.Failure]:
    answer = asyncio.run(export.answer(SinkRequest.parse(call)))
    return sink_pb2.SinkResponse.FromString(answer).failures


def once_at(step: str, harm: Callable[[], object]) -> Callable[[str], None]:
    """Return a callback that runs `harm` the first time that `step` is reached."""
    left = [step]

    def reach(reached: str) -> None:
        if reached in left:
            left.clear()
            harm()

    return reach


def raising(error: BaseException) -> Callable[[], None]:
    def harm() -> None:
        raise error

    return harm


def numbers(end: int) -> list[str]:
    return sorted(map(str, range(end)))


@pytest.fixture
def files(tmp_path: Path) -> StagedFiles:
    return StagedFiles(tmp_path / "files")


@pytest.fixture
def server(postgresql: str, request: pytest.FixtureRequest) -> str:
    """An empty PostgreSQL database."""
    return make_database(postgresql, f"t{abs(hash(request.node.nodeid))}")


@pytest.fixture
def opened() -> Iterator[list[Any]]:
    """A list of databases to close at teardown."""
    databases: list[Any] = []
    yield databases
    for one in databases:
        one.close()


def test_what_comes_twice_is_seen_once(target: Any, files: StagedFiles) -> None:
    export = exporting(files, target.database)
    run = run_pipeline(source_of(["a", "bad", "b", "a"]), export, duplicate=True)
    assert [letter.reason for letter in run.dead_letters] == ["no such word"]
    assert sorted(files.rows()) == ["a", "a", "b"]
    assert not files.prepared()


def test_a_mark_at_a_record_that_is_not_written_yet_fails_nothing(
    target: Any, files: StagedFiles, call_of: Any
) -> None:
    export = exporting(files, target.database)
    assert not failures_of(export, call_of([10], ended=5))
    assert not failures_of(export, call_of([5, 10], ended=5))
    assert sorted(files.rows()) == ["10", "5"]


@pytest.mark.long
def test_two_deaths_in_a_row_at_any_steps_lose_and_repeat_nothing(
    target: Any, tmp_path: Path, call_of: Any
) -> None:
    """A second crash, during recovery from the first, loses and duplicates no row."""
    for number, steps in enumerate(product(STEPS, STEPS), 1):
        files = StagedFiles(tmp_path / str(number))
        for step, end in zip(steps, (3, 5), strict=True):
            files.reach = once_at(step, raising(Killed()))
            export = exporting(files, target.database, str(number))
            if not failures_of(export, call_of(range(end), incarnation=number)):
                assert sorted(files.rows()) == numbers(end), steps
            assert len(set(files.rows())) == len(files.rows()), steps
        files.reach = lambda step: None
        export = exporting(files, target.database, str(number))
        assert not failures_of(export, call_of(range(5), incarnation=number))
        assert (sorted(files.rows()), files.prepared()) == (numbers(5), []), steps


def test_records_wait_until_what_was_decided_is_committed(
    target: Any, files: StagedFiles, call_of: Any
) -> None:
    """Records get BUSY until the destination commits, although the decision is stored."""
    export = exporting(files, target.database)
    for _ in range(2):
        files.reach = once_at("decided", raising(OSError("the warehouse is unavailable")))
        failures = failures_of(export, call_of(range(2)))
        assert [one.kind for one in failures] == [record_pb2.FAILURE_KIND_BUSY] * 2
        assert "target files: its prepared transactions cannot be completed" in failures[0].reason
        assert "the warehouse is unavailable" in failures[0].reason
        assert not files.rows()
    assert not failures_of(export, call_of(range(2)))
    assert sorted(files.rows()) == numbers(2)


@pytest.mark.parametrize("is_killed", [False, True])
def test_rows_that_the_target_has_given_up_are_written_again(
    target: Any, tmp_path: Path, call_of: Any, is_killed: bool
) -> None:
    """Rows of an expired transaction are rewritten, whether or not their call survives."""
    files = TellingFiles(tmp_path / "files")

    def time_out() -> None:
        (token,) = files.prepared()
        files.abort(token)
        if is_killed:
            raise Killed

    export = exporting(files, target.database)
    assert not failures_of(export, call_of([0]))
    files.reach = once_at("decided", time_out)
    assert len(failures_of(export, call_of([1, 2]))) == 2
    assert not failures_of(export, call_of([3]))
    assert not failures_of(export, call_of(range(4)))
    assert sorted(files.rows()) == numbers(4)


@pytest.mark.parametrize("committed", [False, True])
def test_records_wait_for_an_operator_where_the_target_cannot_tell(
    target: Any, files: StagedFiles, call_of: Any, committed: bool
) -> None:
    """An operator must resolve a missing token that may have been committed or expired."""
    export = exporting(files, target.database, prepared_timeout="1ms")
    files.reach = once_at("committed" if committed else "decided", raising(Killed()))
    assert failures_of(export, call_of(range(2)))
    for token in files.prepared():
        files.abort(token)
    time.sleep(0.002)
    (failure,) = failures_of(export, call_of([2]))
    assert failure.kind == record_pb2.FAILURE_KIND_BUSY
    (token,) = re.findall("may have expired ([a-z0-9-]+)", failure.reason)
    operators = TwoPhaseDatabase("files", files, target.database)
    with pytest.raises(ValueError, match="no open decision"):
        operators.resolve("another", committed=committed)
    operators.resolve(token, committed=committed)
    assert not failures_of(export, call_of(range(3)))
    assert sorted(files.rows()) == numbers(3)


def test_within_its_time_a_token_that_is_gone_was_committed(
    target: Any, files: StagedFiles, call_of: Any
) -> None:
    export = exporting(files, target.database, prepared_timeout="2h")
    assert asyncio.run(export.describe()).prepared_timeout.ToSeconds() == 7_200
    files.reach = once_at("committed", raising(Killed()))
    assert failures_of(export, call_of(range(2)))
    assert not failures_of(export, call_of(range(3)))
    assert sorted(files.rows()) == numbers(3)


def test_what_the_target_refuses_is_aborted_at_once(
    target: Any, files: StagedFiles, call_of: Any
) -> None:
    files.reach = once_at("prepared", raising(Reject("no such column")))
    (failure,) = failures_of(exporting(files, target.database), call_of([0]))
    assert (failure.kind, failure.reason) == (record_pb2.FAILURE_KIND_REJECT, "no such column")
    assert not files.prepared()
    assert not files.rows()


def test_tokens_of_others_are_left_alone(
    target: Any, files: StagedFiles, tmp_path: Path, call_of: Any, opened: list[Any]
) -> None:
    """Recovery ignores the tokens of other programs and of other decision databases."""
    files.prepare("of-somebody-else", ["theirs"])
    opened.append(SqliteDatabase(tmp_path / "others.sqlite"))
    other = exporting(files, opened[0])
    files.reach = once_at("decided", raising(Killed()))
    assert failures_of(other, call_of([0]))
    assert not failures_of(exporting(files, target.database), call_of([1]))
    assert not failures_of(other, call_of([0]))
    assert (sorted(files.rows()), files.prepared()) == (numbers(2), ["of-somebody-else"])


@pytest.mark.long
@pytest.mark.parametrize("step", ["listed", "begun", "prepared", "decided"])
def test_one_that_has_lost_its_lock_harms_nobody(
    step: str, server: str, tmp_path: Path, call_of: Any, opened: list[Any]
) -> None:
    """A process that stalls, loses its lock and resumes does not disturb its successor."""
    opened += [PostgresDatabase(server), PostgresDatabase(server)]
    files = StagedFiles(tmp_path, once_at("decided", raising(Killed())))
    successor = exporting(files, opened[0])

    def replaced() -> None:
        with psycopg.connect(server) as connection:
            connection.execute(
                "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity"
                " WHERE datname = current_database() AND pid <> pg_backend_pid()"
            )
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(failures_of, successor, call_of(range(4))).result()

    class Late(StagedFiles):
        def prepared(self) -> list[str]:
            self.reach("listed")  # The list will then include the successor's token.
            return super().prepared()

    zombie = exporting(Late(tmp_path, once_at(step, replaced)), opened[1])
    assert failures_of(zombie, call_of(range(3)))
    assert not failures_of(successor, call_of(range(4)))
    assert (sorted(files.rows()), files.prepared()) == (numbers(4), [])


def test_instances_that_write_the_same_at_once_write_it_once(
    server: str, files: StagedFiles, call_of: Any, opened: list[Any]
) -> None:
    opened += [PostgresDatabase(server) for _ in range(3)]

    def write_all(decisions: PostgresDatabase) -> None:
        export = exporting(files, decisions)
        for first in range(0, 100, 10):
            assert not failures_of(export, call_of(range(first, first + 10)))

    with ThreadPoolExecutor(len(opened)) as threads:
        list(threads.map(write_all, opened))
    assert sorted(files.rows()) == numbers(100)


def test_decisions_that_were_deleted_are_made_anew(
    files: StagedFiles, tmp_path: Path, call_of: Any, opened: list[Any]
) -> None:
    folder = tmp_path / "decisions"
    folder.mkdir()
    opened.append(SqliteDatabase(folder / "decisions.sqlite"))
    export = exporting(files, opened[0])
    assert not failures_of(export, call_of([0]))
    shutil.rmtree(folder)
    folder.mkdir()
    assert [one.kind for one in failures_of(export, call_of([1]))] == [record_pb2.FAILURE_KIND_BUSY]
    assert not failures_of(export, call_of([1]))
    assert sorted(files.rows()) == numbers(2)


def test_what_cannot_work_is_refused_at_once(files: StagedFiles, tmp_path: Path) -> None:
    decisions = SqliteDatabase(tmp_path / "decisions.sqlite")
    with pytest.raises(DefinitionError, match="lacks prepare, commit, abort, prepared"):
        TwoPhaseDatabase("files", tmp_path, decisions)
    with pytest.raises(DefinitionError, match="not a FileDestination"):
        TwoPhaseDatabase("files", files, FileDatabase(tmp_path / "folder"))
    for wrong in ("soon", 60):
        with pytest.raises(
            DefinitionError, match="prepared_timeout of files must be a positive duration"
        ):
            TwoPhaseDatabase("files", files, decisions, prepared_timeout=wrong)
    declare = transform(name="count", database=TwoPhaseDatabase("files", files, decisions))
    with pytest.raises(DefinitionError, match="sinks"):
        declare(lambda word, db: word)
