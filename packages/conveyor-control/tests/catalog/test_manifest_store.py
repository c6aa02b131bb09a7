"""The catalog loses no entry, restores no dropped one, and detects conflicting writes."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable

import pytest

from conveyor_control import (
    CatalogConflictError,
    CatalogManifest,
    CatalogManifestEntry,
    CatalogManifestError,
    CatalogManifestStore,
    Fenced,
    MemoryStore,
)
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio

ORDERS = CatalogManifestEntry("orders", "create source orders")
DAILY = CatalogManifestEntry("daily", "create view daily as select * from orders")
REPORT = CatalogManifestEntry("report", "create sink report from daily")


def entry(name: str, ddl: str = "") -> CatalogManifestEntry:
    return CatalogManifestEntry(name, ddl or f"create {name}")


async def names(store: FaultyStore | MemoryStore) -> list[str]:
    """Return the entry names that a new node loads."""
    manifest = await CatalogManifestStore(store).load()
    assert manifest is not None
    return [entry.name for entry in manifest.entries]


@pytest.mark.long
async def test_a_catalog_is_saved_in_order_and_replaced(store: FaultyStore) -> None:
    catalog = CatalogManifestStore(store)
    assert await catalog.load() is None
    manifest = CatalogManifest(entries=[ORDERS, DAILY, REPORT])
    await catalog.save(manifest)
    assert await CatalogManifestStore(store).load() == manifest
    await catalog.save(CatalogManifest(entries=[REPORT]))
    assert await names(store) == ["report"]


async def test_an_empty_catalog_is_not_the_same_as_none(store: FaultyStore) -> None:
    await CatalogManifestStore(store).save(CatalogManifest())
    assert await CatalogManifestStore(store).load() == CatalogManifest()


async def test_a_joining_node_adds_what_it_has_to_what_is_there(store: FaultyStore) -> None:
    await CatalogManifestStore(store).put(*(entry(f"e{n}") for n in range(5)))
    joining = CatalogManifestStore(store)
    assert await joining.declare([entry("mine")]) == []
    assert await names(store) == ["e0", "e1", "e2", "e3", "e4", "mine"]
    await CatalogManifestStore(store).save(CatalogManifest(entries=[entry("hasty")]))
    assert len(await names(store)) == 7


@pytest.mark.long
async def test_nodes_that_create_at_once_all_get_theirs(store: FaultyStore) -> None:
    nodes = [CatalogManifestStore(store) for _ in range(8)]
    manifests = [await node.load() or CatalogManifest() for node in nodes]
    for number, manifest in enumerate(manifests):
        manifest.entries.append(entry(f"e{number}"))
    await asyncio.gather(*(n.save(m) for n, m in zip(nodes, manifests, strict=True)))
    order = await names(store)
    assert sorted(order) == [f"e{number}" for number in range(8)]
    for node in nodes:
        loaded = await node.load()
        assert loaded is not None
        assert [each.name for each in loaded.entries] == order


async def test_what_was_dropped_stays_dropped(store: FaultyStore) -> None:
    """A stale manifest or configuration does not bring back a dropped entry."""
    one, away = CatalogManifestStore(store), CatalogManifestStore(store)
    await one.put(ORDERS, DAILY)
    yesterday = await away.load()
    assert yesterday is not None
    await one.drop("daily")
    yesterday.entries.append(REPORT)
    await away.save(yesterday)
    assert await names(store) == ["orders", "report"]
    (conflict,) = await CatalogManifestStore(store).declare([ORDERS, DAILY])
    assert (conflict.name, conflict.present, conflict.version) == ("daily", None, 2)
    assert await names(store) == ["orders", "report"]
    await one.put(DAILY)
    assert await names(store) == ["orders", "report", "daily"], "on purpose it can come back"


async def test_a_changed_definition_wins_and_the_older_one_is_told(store: FaultyStore) -> None:
    one, two = CatalogManifestStore(store), CatalogManifestStore(store)
    await one.put(ORDERS, DAILY)
    await two.load()
    await one.put(entry("daily", "create view daily as select 1"))
    (conflict,) = await CatalogManifestStore(store).declare([DAILY])
    assert conflict.present == "create view daily as select 1"
    with pytest.raises(CatalogConflictError, match="daily: changed by another node") as raised:
        await two.put(entry("daily", "create view daily as select 2"), REPORT)
    assert raised.value.conflicts[0].present == conflict.present
    assert await names(store) == ["orders", "daily"], "all or none"
    await two.load()
    await two.put(entry("daily", "create view daily as select 2"), REPORT)
    manifest = await CatalogManifestStore(store).load()
    assert manifest is not None
    assert manifest.entries[1].ddl.endswith("select 2")


async def test_a_manifest_does_not_undo_what_its_node_learnt_after_loading_it() -> None:
    store = MemoryStore()
    node = CatalogManifestStore(store)
    await node.put(ORDERS)
    manifest = await node.load()
    assert manifest is not None
    await CatalogManifestStore(store).put(DAILY)
    await node.load()  # A replica that shares the store does this.
    manifest.entries.append(REPORT)
    await node.save(manifest)
    await node.save(manifest)
    assert await names(store) == ["orders", "daily", "report"]


async def test_where_a_leader_writes_an_earlier_one_is_refused(store: FaultyStore) -> None:
    old, new = CatalogManifestStore(store), CatalogManifestStore(store)
    await old.change({"orders": "create 1", "daily": "create 1"}, token=3)
    same = await new.load()
    assert same is not None
    assert same.token == 3
    await new.save(same, token=5)
    for late in (
        old.change({"orders": "create 2"}, token=3),
        old.change({"daily": None}, token=4),
        old.change({}, token=4),
        old.save(CatalogManifest(), token=4),
        old.put(REPORT),
        old.declare([REPORT]),
        old.replace_damaged(CatalogManifest(), token=4),
    ):
        with pytest.raises(Fenced, match="older than 5") as refused:
            await late
        assert refused.value.accepted == 5
    await new.change({"orders": None, "report": "create 3"}, token=5)
    assert await names(store) == ["daily", "report"]


@pytest.mark.long
async def test_a_large_catalog_is_stored_in_little_room() -> None:
    store = MemoryStore()
    entries = [
        entry(f"e{number}", f"create {number} " + "as before " * 200) for number in range(9_000)
    ]
    await CatalogManifestStore(store).put(*entries)
    (key,) = await store.list("catalog/")
    assert len(await store.read(key) or b"") < 1_000_000
    manifest = await CatalogManifestStore(store).load()
    assert manifest is not None
    assert manifest.entries == entries


async def test_a_write_whose_answer_is_lost_is_written_once(store: FaultyStore) -> None:
    store.answers_lost = 1
    await CatalogManifestStore(store).put(ORDERS)
    assert await names(store) == ["orders"]


async def test_a_thousand_changes_leave_few_objects_and_a_quick_start() -> None:
    clock = ManualClock()
    store = FaultyStore(MemoryStore())
    catalog = CatalogManifestStore(store, clock=clock)
    for number in range(1_000):
        clock.advance(10)
        await catalog.put(entry(f"e{number % 50}", f"create {number}"))
        if number % 50 == 0:
            await catalog.prune()
    assert len(await store.list("catalog/")) < 250
    store.calls = 0
    late = CatalogManifestStore(store, clock=clock)
    assert await late.load() == await catalog.load()
    assert store.calls < 100


@pytest.mark.long
async def test_a_node_that_was_away_for_a_thousand_changes_catches_up() -> None:
    clock = ManualClock()
    store = MemoryStore()
    catalog, away = (CatalogManifestStore(store, clock=clock) for _ in range(2))
    await catalog.put(ORDERS)
    await away.load()
    for number in range(1_000):
        clock.advance(10)
        await catalog.put(entry(f"e{number % 50}", f"create {number}"))
    await catalog.prune()
    clock.advance(1_000)
    await catalog.prune()
    assert await away.load() == await catalog.load()


BAD: dict[str, tuple[Callable[[bytes], bytes], str]] = {
    "cut off": (lambda good: good[:-9], ""),
    "another's object": (lambda good: b'{"version":1,"entries":[]}', "not a catalog change"),
    "numbers for texts": (lambda good: good.replace(b'"create e"', b"7"), "`changes`"),
    "a damaged whole": (lambda good: good[:-1] + b',"catalog":{}}', "`ddl`"),
    "cut off where it was compressed": (lambda good: zlib.compress(good)[:-9], "truncated"),
    "damaged where it was compressed": (lambda good: b"x" + good, "damaged"),
    "no UTF-8": (lambda good: b"\xff" + good, "decode"),
}


@pytest.mark.parametrize("bad", BAD)
async def test_a_damaged_change_is_named_and_never_an_empty_catalog(bad: str) -> None:
    damage, reason = BAD[bad]
    store = MemoryStore()
    running = await _damaged(store, damage)
    for call in (CatalogManifestStore(store).load(), CatalogManifestStore(store).put(REPORT)):
        with pytest.raises(CatalogManifestError.Json, match=f"v0000000000000002.json.*{reason}"):
            await call
    await CatalogManifestStore(store).replace_damaged(running)
    assert await CatalogManifestStore(store).load() == running
    await CatalogManifestStore(store).put(REPORT)
    assert await names(store) == ["orders", "report"]


async def test_a_change_of_a_newer_release_is_not_replaced() -> None:
    store = MemoryStore()
    running = await _damaged(store, lambda good: good.replace(b'"format":1', b'"format":2'))
    node = CatalogManifestStore(store)
    for call in (node.load(), node.replace_damaged(running), node.declare([REPORT])):
        with pytest.raises(CatalogManifestError.Json, match="upgrade this node"):
            await call


async def test_a_store_that_fails_is_told_as_such(store: FaultyStore) -> None:
    catalog = CatalogManifestStore(store)
    await catalog.put(ORDERS)
    store.reads_fail = store.writes_fail = True
    with pytest.raises(CatalogManifestError.Io, match="StoreUnavailable"):
        await CatalogManifestStore(store).load()
    with pytest.raises(CatalogManifestError.Io):
        await catalog.put(DAILY)
    store.reads_fail = store.writes_fail = False
    await catalog.put(DAILY)
    assert await names(store) == ["orders", "daily"]


async def _damaged(store: MemoryStore, damage: Callable[[bytes], bytes]) -> CatalogManifest:
    """Damage change 2 after a running node has read change 1."""
    catalog, other = CatalogManifestStore(store), MemoryStore()
    await catalog.put(ORDERS)
    running = await catalog.load()
    assert running is not None
    await CatalogManifestStore(other).put(entry("e"))
    good = await other.read("catalog/changes/v0000000000000001.json")
    assert good is not None
    assert damage(good) != good
    await store.create("catalog/changes/v0000000000000002.json", damage(good))
    return running
