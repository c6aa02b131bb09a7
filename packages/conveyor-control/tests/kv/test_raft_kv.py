"""Slots in a store: each node writes its own, and readers see live nodes' latest values."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.kv.base import ClusterKv
from conveyor_control.kv.raft_kv import RaftKv
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.watch import Watch

pytestmark = pytest.mark.asyncio

ANN, BEN = NodeId(1), NodeId(2**64 - 1)


@pytest.mark.long
async def test_each_node_has_its_own_slots_and_the_last_value_counts(store: FaultyStore) -> None:
    ann, ben = RaftKv(store, ANN), RaftKv(store, BEN)
    assert isinstance(ann, ClusterKv)
    for value in range(20):
        await ann.write("load", str(value))
    await ben.write("load", "9")
    await ben.write("sub:words/ü", "yes")
    assert await ben.read_from(ANN, "load") == "19"
    assert await ben.read_from(ANN, "loa") is None
    assert await ann.scan("load") == [(ANN, "19"), (BEN, "9")]
    assert await ann.scan_prefix("sub:") == [(BEN, "sub:words/ü", "yes")]
    assert len(await store.list("")) < 10, "old values go"


async def test_a_node_that_starts_anew_begins_with_nothing() -> None:
    store = MemoryStore()
    before = RaftKv(store, ANN)
    await before.write("a", "old")
    await before.write("b", "old")
    await RaftKv(store, ANN).write("a", "new")
    assert await RaftKv(store, BEN).scan_prefix("") == [(ANN, "a", "new")]


async def test_who_is_taken_for_dead_is_not_scanned() -> None:
    store = MemoryStore()
    members = Watch([NodeInfo(BEN)])
    ann = RaftKv(store, ANN, members)
    await ann.write("x", "1")
    await RaftKv(store, BEN).write("x", "2")
    await RaftKv(store, NodeId(3)).write("x", "3")
    assert await ann.scan("x") == [(ANN, "1"), (BEN, "2")]
    members.publish([NodeInfo(BEN, state=NodeState.SUSPECTED)])
    assert await ann.scan("x") == [(ANN, "1")]
    assert await ann.read_from(BEN, "x") == "2"


async def test_what_is_no_slot_is_nobody_s_value() -> None:
    store = MemoryStore()
    nodes = [ANN, NodeId(42), BEN]
    for node in nodes:
        await RaftKv(store, node).write("x", str(node))
    for foreign in ("foo", "foo.0000000000000001", f"{7:020}", f"{7:020}.1"):
        await store.create(f"kv/x/{foreign}", b"?")
    assert await RaftKv(store, ANN).scan("x") == [(node, str(node)) for node in nodes]


async def test_a_failed_write_is_told_and_can_be_made_again() -> None:
    store = FaultyStore(MemoryStore())
    ann = RaftKv(store, ANN)
    store.writes_fail = True
    with pytest.raises(StoreUnavailable):
        await ann.write("x", "1")
    store.writes_fail, store.answers_lost = False, 1
    with pytest.raises(UnknownOutcome):
        await ann.write("x", "1")
    await ann.write("x", "2")
    assert await ann.read_from(ANN, "x") == "2"


async def test_a_reader_is_never_left_without_a_value_that_is_replaced_meanwhile() -> None:
    store = MemoryStore()
    ann, ben = RaftKv(store, ANN), RaftKv(store, BEN)
    await ann.write("x", "0")

    async def write() -> None:
        for value in range(200):
            await ann.write("x", str(value))
            await asyncio.sleep(0)

    writing = asyncio.ensure_future(write())
    while not writing.done():
        assert await ben.read_from(ANN, "x") is not None
        await asyncio.sleep(0)
    await writing
