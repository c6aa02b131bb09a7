"""Numbered objects have one newest entry and one winner per number, despite store faults."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.memory import MemoryStore
from conveyor_control.store.numbered import NumberedObject, NumberedObjects
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio


class Row:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.store = FaultyStore(MemoryStore())

    def look(self) -> NumberedObjects:
        """Return a new client of the same objects, as another process would have."""
        return NumberedObjects(self.store, "row", clock=self.clock)

    async def grow(self, numbers: int) -> NumberedObjects:
        objects = self.look()
        newest = await objects.newest()
        last = newest.number if newest else 0
        for number in range(last, last + numbers):
            assert await objects.append(number, b"%d" % (number + 1)) is None
        return objects


async def test_a_row_begins_goes_on_and_has_one_newest_object() -> None:
    row = Row()
    objects = row.look()
    assert await objects.newest() is None
    await row.grow(3)
    assert await objects.newest() == NumberedObject(3, b"3")
    assert await objects.read(2) == b"2"


async def test_of_many_writers_one_has_the_number_and_the_others_learn_who() -> None:
    row = Row()
    await row.grow(1)
    answers = await asyncio.gather(*(row.look().append(1, b"w%d" % w) for w in range(9)))
    winner = await row.look().newest()
    assert winner is not None
    assert answers.count(None) == 1
    assert [answer for answer in answers if answer] == [winner] * 8


async def test_who_acts_on_an_old_object_is_shown_the_newest() -> None:
    row = Row()
    slow = await row.grow(1)
    await row.grow(4)
    assert await slow.append(1, b"late") == NumberedObject(5, b"5")


async def test_a_writer_keeps_writing_at_one_call_each() -> None:
    row = Row()
    objects = await row.grow(1)
    row.store.calls = 0
    for number in range(1, 101):
        row.clock.advance(2)
        assert await objects.append(number, b"%d" % number) is None
    assert row.store.calls == 100


async def test_ten_thousand_objects_leave_some_hundreds() -> None:
    row = Row()
    objects = await row.grow(1)
    for number in range(1, 10_000):
        row.clock.advance(2)
        assert await objects.append(number, b"%d" % number) is None
        if number % 100 == 0:
            await objects.prune()
    left = await row.store.list("row/")
    assert len(left) < 600
    assert left[0] == objects.key(1)


async def test_a_writer_that_was_frozen_does_not_take_a_deleted_number() -> None:
    """A frozen writer cannot claim a pruned number, although create-if-absent would allow it."""
    row = Row()
    frozen = await row.grow(5)

    async def sleep_an_hour(call: str, key: str) -> None:
        if call != "create":
            return
        row.store.before = None
        others = await row.grow(40)
        await others.prune()
        row.clock.advance(3_600)
        assert await others.prune() > 20
        assert await others.read(6) is None

    row.store.before = sleep_an_hour
    with pytest.raises(UnknownOutcome):
        await frozen.append(5, b"a leader of an hour ago")
    newest = await row.look().newest()
    assert newest == NumberedObject(45, b"45")


async def test_a_store_that_shows_an_empty_row_does_not_begin_it_anew() -> None:
    row = Row()
    await row.grow(20)
    row.store.listed = []
    with pytest.raises(StoreUnavailable, match="is stale"):
        await row.look().newest()
    with pytest.raises(StoreUnavailable, match="is stale"):
        await row.look().append(1, b"anew")


async def test_a_list_that_is_behind_is_caught_up_with() -> None:
    row = Row()
    await row.grow(3)
    await row.store.freeze_lists()
    await row.grow(4)
    assert await row.look().newest() == NumberedObject(7, b"7")


@pytest.mark.parametrize("lost", [1, 2])
async def test_a_write_whose_answer_is_lost_is_found_out(lost: int) -> None:
    row = Row()
    objects = await row.grow(1)
    row.store.answers_lost = lost
    assert await objects.append(1, b"mine") is None
    assert await row.look().newest() == NumberedObject(2, b"mine")


async def test_what_is_not_of_the_row_is_left_alone() -> None:
    row = Row()
    await row.store.create("row/notes.txt", b"")
    await row.store.create("row/v12.json.tmp", b"")
    await row.store.create("rowing/v0000000000000009.json", b"")
    objects = await row.grow(2)
    assert await objects.newest() == NumberedObject(2, b"2")
    row.clock.advance(10_000)
    await objects.prune()
    assert "row/notes.txt" in await row.store.list("row/")
