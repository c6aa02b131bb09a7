"""A scheduled checkpoint that is frozen or killed at any request cannot harm its successors."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from conveyor_control.errors import Fenced, UnreadableObject
from conveyor_control.store.memory import MemoryStore
from conveyor_operations.checkpoints.fenced_store import FencedStore
from conveyor_operations.checkpoints.runs import RunFile
from conveyor_operations.checkpoints.shared import CheckpointStore, SharedHeader, SharedStage

pytestmark = pytest.mark.asyncio


class FreezingStore:
    """Holds back the request with the given number until `thawed` is set."""

    def __init__(self, store: object, number: int) -> None:
        self.store, self.left = store, number
        self.frozen, self.thawed = asyncio.Event(), asyncio.Event()

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        async def request(*arguments: object) -> Any:
            self.left -= 1
            if self.left == 0:
                self.frozen.set()
                await self.thawed.wait()
            return await getattr(self.store, name)(*arguments)

        return request


@pytest.fixture
def run(tmp_path: Path) -> RunFile:
    with RunFile(tmp_path / "run") as file:
        file.write([["values", "a", 0, 1, "1"]])
    return file


async def write(location: CheckpointStore, run: RunFile, second: int) -> None:
    async with location.writing():
        stage = SharedStage(stage="a", service="a", runs=[await location.runs.save(run)])
        await location.add(
            SharedHeader(pipeline="a/b", taken_ms=1_000 * second, document={}, stages=[stage])
        )


async def attempt(
    location: CheckpointStore, run: RunFile, token: int, keep: int, incarnation: int = 1
) -> None:
    store = FencedStore(location, incarnation)
    await store.acquire(token)
    await write(store.location, run, token)
    await store.finish(keep, 0, "")


async def restorable(location: CheckpointStore) -> list[int]:
    """Return the checkpoints' seconds, after checking that all of them are complete."""
    found = await location.newest(100)
    assert len(found) == sum(key.endswith(".checkpoint") for key in await location.store.list(""))
    return sorted(one.header.taken_ms // 1_000 for one in found)


@pytest.mark.long
@pytest.mark.parametrize("keep", [2, 9])
async def test_a_frozen_attempt_neither_publishes_nor_prunes(run: RunFile, keep: int) -> None:
    for number in count(1):
        location = CheckpointStore(MemoryStore(), "a/b/", "")
        freezing = FreezingStore(location.store, number)
        old = asyncio.create_task(attempt(location._replace(store=freezing), run, 1, keep=1))
        old.add_done_callback(lambda _, event=freezing.frozen: event.set())
        await freezing.frozen.wait()
        if old.done():
            await old
            break
        for token in (2, 3):
            await attempt(location, run, token, keep)
        before = await restorable(location)
        assert before[-2:] == [2, 3]
        assert len(await location.runs.parts()) == len(before) <= keep
        freezing.thawed.set()
        with contextlib.suppress(Fenced, UnreadableObject):
            await old
        assert await restorable(location) == before, number
    assert number > 10


async def test_only_the_schedules_own_checkpoints_are_pruned(run: RunFile) -> None:
    location = CheckpointStore(MemoryStore(), "a/b/", "")
    await attempt(location, run, 90, keep=1, incarnation=7)
    await write(location, run, 1)  # It takes the name that the next attempt tries first.
    for token in (1, 5, 6):
        await attempt(location, run, token, keep=1)
    assert await restorable(location) == [1, 6, 90]
