"""Transforms with a database: each record changes the state once, and gives the same outputs."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from conveyor_sdk import DefinitionError, Reject, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import transform_pb2

NUMBERS = itertools.count(1)


def numbering(target: Any) -> Transform:
    """Return a transform that counts its inputs and never emits the same output twice."""

    @transform(database=target.database)
    def numbered(words: list[str], db: Any) -> list[dict[str, object] | None]:
        for word in words:
            db.execute(target.add, (word,))
        return [{"word": word, "number": next(NUMBERS)} for word in words]

    return numbered


@pytest.mark.asyncio
async def test_what_comes_again_gives_the_same_and_changes_nothing(
    target: Any, call_of: Any
) -> None:
    """A redelivered record gets its stored outputs, or none once it is acknowledged."""
    numbered = numbering(target)

    async def answer(offsets: list[int], ended: int = 0) -> list[tuple[int, bytes]]:
        data = await numbered.answer(TransformRequest.parse(call_of(offsets, ended)))
        found = transform_pb2.TransformResponse.FromString(data)
        assert found.batch_id == 7
        assert not found.failures
        parents = found.parents or range(len(found.records))
        return [
            (offsets[parent], record.payload)
            for parent, record in zip(parents, found.records, strict=True)
        ]

    first = await answer([0, 1, 2, 3])
    assert [offset for offset, _ in first] == [0, 1, 2, 3]
    again = await answer([1, 4, 3])
    assert again[0] == first[1]
    assert again[2] == first[3]
    assert target.totals == {str(n): 1 for n in range(5)}
    await answer([5], ended=4)
    assert await answer([0, 3, 4]) == [again[1]]
    assert target.totals == {str(n): 1 for n in range(6)}


@pytest.mark.asyncio
async def test_a_record_that_is_twice_in_one_call_has_its_answer_twice(
    target: Any, call_of: Any
) -> None:
    """Both copies of a record in one call get its outputs, since either may be the live one."""
    numbers = itertools.count()

    @transform(database=target.database)
    def numbered(word: str, db: Any) -> int:
        db.execute(target.add, (word,))
        if word == "1":
            raise ConnectionError("for now")
        return next(numbers)

    data = await numbered.answer(TransformRequest.parse(call_of([0, 1, 0, 1])))
    found = transform_pb2.TransformResponse.FromString(data)
    assert list(found.parents) == [0, 2]
    assert found.records[0] == found.records[1]
    assert [one.index for one in found.failures] == [1, 3]
    assert target.totals == {"0": 1}


def test_a_record_that_fails_has_changed_nothing(target: Any) -> None:
    """A generator that fails is rolled back without affecting the other records."""

    @transform(database=target.database)
    def twice(word: str, db: Any) -> Iterator[str]:
        db.execute(target.add, (word,))
        yield word
        if word == "bad":
            raise Reject("no such word")
        yield word * 2

    run = run_pipeline(source_of(["a", "bad", "b"]), twice)
    assert run.written == [b"a", b"aa", b"b", b"bb"]
    assert [letter.reason for letter in run.dead_letters] == ["no such word"]
    assert target.totals == {"a": 1, "b": 1}


@pytest.mark.asyncio
async def test_nothing_is_written_once_a_full_disk_has_ended_the_transaction(
    tmp_path: Path, call_of: Any
) -> None:
    """After a full disk aborts the transaction, later records must not be autocommitted."""
    database = SqliteDatabase(tmp_path / "a.sqlite")
    with database.transaction() as transaction:
        transaction.connection.execute("CREATE TABLE seen (word)")
        transaction.connection.execute("PRAGMA max_page_count = 50")

    @transform(database=database)
    def seen(word: str, db: sqlite3.Connection) -> str:
        db.cursor().execute("INSERT INTO seen VALUES (?)", (word * 10**6 if word == "1" else word,))
        return word

    data = await seen.answer(TransformRequest.parse(call_of(range(3))))
    assert len(transform_pb2.TransformResponse.FromString(data).failures) == 3
    with database.transaction() as transaction:
        assert transaction.connection.execute("SELECT * FROM seen").fetchall() == []
    database.close()


def test_a_batch_in_which_one_fails_is_handled_one_by_one(target: Any) -> None:
    """A batch with a failure is rerun singly, so that the failed record is rolled back."""

    @transform(database=target.database)
    def checked(words: list[str], db: Any) -> list[object]:
        for word in words:
            db.execute(target.add, (word,))
        return [Reject("no") if word == "bad" else word for word in words]

    run = run_pipeline(source_of(["a", "bad", "b"]), checked)
    assert run.written == [b"a", b"b"]
    assert len(run.dead_letters) == 1
    assert target.totals == {"a": 1, "b": 1}


def test_an_async_handler_has_one_loop_of_its_own(target: Any) -> None:
    """An async handler keeps one event loop across calls and may await in its transaction."""
    loops = set()

    @transform(database=target.database)
    async def counted(word: str, state: State) -> AsyncIterator[int]:
        loops.add((asyncio.get_running_loop(), threading.current_thread().name.split("_")[0]))
        words = state.values()
        words[word] = words.get(word, 0) + 1
        await asyncio.sleep(0.001)
        if word == "bad":
            raise Reject("no such word")
        yield words[word]

    run = run_pipeline(source_of(["a", "bad", "a", "b", "a"]), counted, batch=2, duplicate=True)
    assert run.written == [1, 2, 1, 3]
    assert len(run.dead_letters) == 1
    assert [thread for _, thread in loops] == ["handler"]


def test_tasks_of_an_attempt_that_has_failed_write_nothing_later(target: Any) -> None:
    """Tasks that `gather` leaves running after a failure write nothing."""
    faults = [ConnectionError("once")]

    @transform(database=target.database)
    async def fetched(words: list[str], db: Any) -> list[str]:
        async def fetch(word: str) -> str:
            if faults:
                raise faults.pop()
            await asyncio.sleep(0.02)
            db.execute(target.add, (word,))
            return word

        return await asyncio.gather(*map(fetch, words))

    assert run_pipeline(source_of(["a", "b", "c"]), fetched).written == [b"a", b"b", b"c"]
    assert target.totals == {"a": 1, "b": 1, "c": 1}


def test_an_async_handler_gets_one_call_at_a_time(tmp_path: Path) -> None:
    """Concurrency is rejected, because two calls on one event loop could deadlock."""
    with pytest.raises(DefinitionError, match=r"@transform save.*one call at a time"):

        @transform(database=SqliteDatabase(tmp_path / "a.sqlite"), concurrency=2)
        async def save(value: int, db: sqlite3.Connection) -> None: ...
