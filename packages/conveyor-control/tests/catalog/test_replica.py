"""A replica creates the catalog's objects, or reports those that it could not create."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control import (
    CatalogManifestEntry,
    CatalogManifestError,
    CatalogManifestStore,
    CatalogReplica,
    MemoryStore,
)
from conveyor_control.testing.faulty_store import FaultyStore

pytestmark = pytest.mark.asyncio


class Database:
    """A fake database that creates `NAME: DEPENDENCY ...` if the dependencies exist."""

    def __init__(self, store: FaultyStore | MemoryStore) -> None:
        self.objects: dict[str, str] = {}
        self.broken = {"bad"}
        self.catalog = CatalogManifestStore(store)
        self.replica = CatalogReplica(self.catalog, self.create, self.drop, look_seconds=0.02)

    async def create(self, entry: CatalogManifestEntry) -> None:
        needed = entry.ddl.partition(":")[2].split()
        if entry.name in self.broken or not self.objects.keys() >= set(needed):
            raise ValueError(f"cannot create {entry.name}")
        self.objects[entry.name] = entry.ddl

    async def drop(self, name: str) -> None:
        self.objects.pop(name, None)


def entries(*definitions: str) -> list[CatalogManifestEntry]:
    return [CatalogManifestEntry(text.partition(":")[0], text) for text in definitions]


async def test_a_running_node_follows_without_a_restart(store: FaultyStore) -> None:
    here, there = Database(store), Database(store)
    following = asyncio.ensure_future(there.replica.run())
    try:
        await here.catalog.put(*entries("a:", "b: a"))
        await there.replica.state.wait_for(lambda state: state.version == 1 and state.ready, 10)
        assert there.objects == {"a": "a:", "b": "b: a"}
        await here.catalog.drop("b")
        await here.catalog.put(*entries("a: "))
        await there.replica.state.wait_for(lambda state: state.version == 3, 10)
        assert there.objects == {"a": "a: "}
    finally:
        following.cancel()


async def test_a_broken_object_is_told_with_all_that_needs_it() -> None:
    node = Database(MemoryStore())
    await node.catalog.put(*entries("a:", "bad:", "c: bad", "d: c", "e: a"))
    state = await node.replica.look()
    assert not state.ready
    assert [name for name, _ in state.problems] == ["bad", "c", "d"]
    assert node.objects.keys() == {"a", "e"}
    node.broken.clear()
    assert (await node.replica.look()).ready
    assert node.objects.keys() == {"a", "bad", "c", "d", "e"}


async def test_what_names_a_broken_object_is_told_even_if_it_can_be_created() -> None:
    node = Database(MemoryStore())
    await node.catalog.put(*entries("bad:", "lazy: # reads bad later", "badger:"))
    node.objects |= {"#": "", "reads": "", "bad": "", "later": ""}
    problems = dict((await node.replica.look()).problems)
    assert problems["lazy"] == "references bad, which failed on this node"
    assert "badger" not in problems


async def test_an_object_may_come_to_need_one_that_was_created_later() -> None:
    store = MemoryStore()
    node = Database(store)
    await node.catalog.put(*entries("a:", "b:"))
    await node.catalog.put(*entries("a: b"))
    assert (await node.replica.look()).ready
    assert (await Database(store).replica.look()).ready, "also on a new node"


async def test_a_node_without_the_catalog_is_not_ready() -> None:
    store = FaultyStore(MemoryStore())
    node = Database(store)
    await node.catalog.put(*entries("a:"))
    store.reads_fail = True
    with pytest.raises(CatalogManifestError):
        await Database(store).replica.look()
    assert not node.replica.state.value.ready
