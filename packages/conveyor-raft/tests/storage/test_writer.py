"""The storage writer on a real log: scheduling of writes and chores, and failures."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import pytest_asyncio

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import ClusterId, HardState, NodeId, Term
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.storage.writer import StorageWriter

pytestmark = pytest.mark.asyncio
BuildFrame = Callable[..., Frame]
WRITES = 40


def write_of(number: int, frame: Frame, hard_state: HardState | None = None) -> Write:
    return Write(number, hard_state, None, None, (frame,))


@asynccontextmanager
async def running(lane: StorageWriter) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(lane.run())
        await asyncio.sleep(0)
        yield
        task.cancel()


@pytest_asyncio.fixture
async def storage(tmp_path: Path) -> AsyncIterator[SQLiteLogStorage]:
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    await storage.form(ClusterId(b"c" * 16), LoadedState(HardState(Term(1), None), None, ()))
    yield storage
    await storage.close()


async def test_writes_without_a_pause_keep_no_chore_waiting(
    storage: SQLiteLogStorage, frame: BuildFrame
) -> None:
    """Chores interleave with writes even when each write immediately follows the last."""
    ended = asyncio.Event()
    chores_at: list[int] = []

    def written(number: int) -> None:
        if number == WRITES:
            ended.set()
            return
        vote = HardState(Term(1), NodeId(1)) if number % 7 == 0 else None  # Not just an append.
        lane.submit(write_of(number + 1, frame(number + 1), vote))

    async def chore() -> bool:
        chores_at.append(lane.flushes)
        return len(chores_at) < 5

    lane = StorageWriter(storage, written, lambda reason: None, 60.0)
    async with running(lane):
        lane.submit(write_of(1, frame(1)))
        lane.add_chore(chore)
        await ended.wait()
        assert chores_at == sorted(set(chores_at))  # Writes and chores alternate.
        assert len(chores_at) == 5
        assert chores_at[-1] < WRITES
        assert storage.last_index() == lane.flushes == WRITES


async def test_a_write_that_fails_ends_the_lane(
    storage: SQLiteLogStorage, frame: BuildFrame
) -> None:
    """A failed write stops the writer, even if no task is waiting for it."""
    reported: list[int] = []
    lane = StorageWriter(storage, reported.append, lambda reason: None, 60.0)
    with pytest.raises(ExceptionGroup, match="TaskGroup") as raised:
        async with running(lane):
            await storage._database.connection.call(storage._database.connection.connection.close)
            lane.submit(write_of(1, frame(1)))
            await asyncio.sleep(10)
    assert "cannot write to" in str(raised.value.exceptions[0])
    assert not reported
