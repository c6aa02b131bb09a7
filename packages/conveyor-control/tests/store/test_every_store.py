"""The guarantees of `ControlStore`, on every backend."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.errors import UnknownOutcome
from conveyor_control.store.base import ControlStore
from conveyor_control.testing.faulty_store import FaultyStore

pytestmark = pytest.mark.asyncio


@pytest.mark.long
async def test_an_object_is_written_once_and_read_whole(store: FaultyStore) -> None:
    assert isinstance(store.inner, ControlStore)
    assert await store.read("a/b") is None
    assert await store.create("a/b", b"first \x00\xff")
    assert not await store.create("a/b", b"second")
    assert await store.read("a/b") == b"first \x00\xff"


async def test_an_empty_object_is_an_object(store: FaultyStore) -> None:
    assert await store.create("empty", b"")
    assert not await store.create("empty", b"")
    assert await store.read("empty") == b""


async def test_of_many_who_create_one_object_one_wins(store: FaultyStore) -> None:
    outcomes = await asyncio.gather(*(store.create("one", b"%d" % who) for who in range(12)))
    assert outcomes.count(True) == 1
    assert await store.read("one") == b"%d" % outcomes.index(True)


async def test_keys_are_listed_by_any_prefix_in_order(store: FaultyStore) -> None:
    keys = ["row/v02.json", "row/v10.json", "row/v01.json", "rows/v03.json", "else/deep/er"]
    for key in keys:
        assert await store.create(key, b"")
    assert list(await store.list("row/")) == ["row/v01.json", "row/v02.json", "row/v10.json"]
    assert list(await store.list("row/v0")) == ["row/v01.json", "row/v02.json"]
    assert list(await store.list("row")) == [*sorted(keys[:3]), "rows/v03.json"]
    assert list(await store.list("")) == sorted(keys)
    assert list(await store.list("none/")) == []


async def test_what_is_deleted_is_gone_and_may_be_created_again(store: FaultyStore) -> None:
    for key in ("a/1", "a/2", "a/3"):
        await store.create(key, b"old")
    await store.delete(["a/1", "never/was", "a/3"])
    await store.delete([])
    assert list(await store.list("a/")) == ["a/2"]
    assert await store.read("a/1") is None
    assert await store.create("a/1", b"new")


async def test_a_key_that_some_backend_would_refuse_is_refused_by_all(store: FaultyStore) -> None:
    for key in ("", "/a", "a//b", "a/../b", "a/", "ä", "a\nb", "k" * 600):
        with pytest.raises(ValueError, match="key"):
            await store.create(key, b"")


async def test_a_lost_answer_is_found_out_by_reading(store: FaultyStore) -> None:
    store.answers_lost = 1
    with pytest.raises(UnknownOutcome):
        await store.create("mine", b"me")
    assert not await store.create("mine", b"me")
    assert await store.read("mine") == b"me"


@pytest.mark.parametrize("store", ["directory", "obstore", "s3"], indirect=True)
async def test_a_store_that_must_be_polled_has_no_event(store: FaultyStore) -> None:
    assert store.watch("row/") is None


@pytest.mark.parametrize("store", ["memory", "raft", "raft follower", "raft client"], indirect=True)
async def test_a_change_sets_the_event_of_who_watches(store: FaultyStore) -> None:
    event = store.watch("row/")
    assert event is not None
    await store.create("other/1", b"")
    assert not event.is_set()
    await store.create("row/1", b"")
    await asyncio.wait_for(event.wait(), 5)
    event.clear()
    await store.delete(["row/1"])
    await asyncio.wait_for(event.wait(), 5)
