"""Assignment versions: each has one winner, none is reused, and stale leaders are fenced."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from conveyor_control import (
    AssignmentSnapshot,
    AssignmentSnapshotStore,
    Conflict,
    Fenced,
    MemoryStore,
    NodeId,
    Rotated,
    SnapshotError,
)
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio
A, B, C = NodeId(1), NodeId(2), NodeId(2**63 + 5)


class Cluster:
    """A store with injectable faults, shared by any number of nodes."""

    def __init__(self, store: FaultyStore | None = None) -> None:
        self.clock = ManualClock()
        self.store = store or FaultyStore(MemoryStore())

    def node(self) -> AssignmentSnapshotStore:
        return AssignmentSnapshotStore(self.store, clock=self.clock)

    async def rotate(self, times: int, token: int = 0) -> AssignmentSnapshot:
        node = self.node()
        newest = await node.load() or AssignmentSnapshot.empty()
        for turn in range(times):
            self.clock.advance(60)
            outcome = await node.save_if_version(
                newest.next({0: NodeId(turn + 1)}, token=token), newest.version
            )
            assert isinstance(outcome, Rotated)
            newest = outcome.snapshot
        return newest


async def test_a_snapshot_comes_back_as_it_was_written(store: FaultyStore) -> None:
    cluster = Cluster(store)
    assert await cluster.node().load() is None
    first = AssignmentSnapshot.empty().next(AssignmentSnapshot.vnodes_from_vec([A, B, C]))
    assert await cluster.node().save_if_absent(first) == first
    loaded = await cluster.node().load()
    assert loaded == first
    assert loaded.updated_at_ms == cluster.clock.wall_ms()
    assert loaded.to_vnode_vec(4) == [A, B, C, NodeId(0)]
    drain = first.next({0: B, 1: B, 2: C}, draining=True, token=7)
    assert isinstance(await cluster.node().save_if_version(drain, 1), Rotated)
    assert await cluster.node().load() == drain
    assert await cluster.node().load_version(1) == first
    assert await cluster.node().load_version(3) is None


async def test_after_a_fence_nothing_of_an_earlier_leader_comes(store: FaultyStore) -> None:
    """A fence rejects the earlier leader's writes, and preserves a handover in progress."""
    cluster = Cluster(store)
    old, new = cluster.node(), cluster.node()
    assert await new.fence(2) is None
    first = AssignmentSnapshot.empty().next({0: A, 1: B}, token=1)
    assert isinstance(await old.save_if_version(first, 0), Rotated)
    drain = first.next({0: B, 1: B}, draining=True, token=1)
    assert isinstance(await old.save_if_version(drain, 1), Rotated)
    fenced = await new.fence(2)
    assert fenced is not None
    assert (fenced.version, fenced.token, fenced.awaited) == (3, 2, {A})
    assert (fenced.owners, fenced.terms) == (drain.owners, drain.terms)
    with pytest.raises(Fenced):
        await old.save_if_version(drain.next(drain.vnodes, token=1), 2)
    moved = fenced.next(fenced.vnodes, token=2)
    assert isinstance(await new.save_if_version(moved, 3), Rotated)
    again = await new.fence(2)
    assert again is not None
    assert (again.version, again.previous, again.terms) == (5, {0: A}, moved.terms)
    with pytest.raises(Fenced):
        await old.fence(1)


async def test_a_draining_snapshot_says_who_owns_what_until_it_is_committed() -> None:
    """A draining snapshot has the current owners, even if its writer gave only the new ones."""
    cluster = Cluster()
    await cluster.node().save_if_absent(AssignmentSnapshot(1, {0: A, 1: B}))
    await cluster.node().save_if_version(AssignmentSnapshot(2, {0: B, 1: B}, draining=True), 1)
    drain = await cluster.node().load()
    assert drain is not None
    assert drain.owners == {0: A, 1: B}
    assert drain.awaited == {A}


async def test_of_many_first_proposals_one_is_adopted_by_all(store: FaultyStore) -> None:
    cluster = Cluster(store)
    nodes = [cluster.node() for _ in range(9)]
    first = AssignmentSnapshot.empty()
    saved = await asyncio.gather(
        *(node.save_if_absent(first.next({0: NodeId(n + 1)})) for n, node in enumerate(nodes))
    )
    (winner,) = filter(None, saved)
    assert [await node.load() for node in nodes] == [winner] * 9


@pytest.mark.long
@pytest.mark.parametrize("same", [True, False])
async def test_of_two_rotations_one_wins_and_the_other_is_shown_it(
    same: bool, store: FaultyStore
) -> None:
    """One of two concurrent rotations wins, even if both propose the same assignment."""
    cluster = Cluster(store)
    one = await cluster.rotate(1)
    cluster.store.answers_lost = 2
    outcomes = await asyncio.gather(
        *(cluster.node().save_if_version(one.next({0: A if same else n}), 1) for n in (A, B))
    )
    (won,) = (outcome for outcome in outcomes if isinstance(outcome, Rotated))
    assert Conflict(won.snapshot) in outcomes


async def test_the_next_version_is_one_more() -> None:
    cluster = Cluster()
    one = await cluster.rotate(1)
    with pytest.raises(SnapshotError.Io, match="monotonic"):
        await cluster.node().save_if_version(one.next({}).next({}), 1)


@pytest.mark.long
async def test_a_leader_that_slept_through_rotations_is_never_told_that_it_rotated(
    store: FaultyStore,
) -> None:
    """A stale leader gets a conflict, even if its version number was pruned and is free again."""
    cluster = Cluster(store)
    asleep = cluster.node()
    await cluster.rotate(3)
    stale = await asleep.load()
    assert stale is not None
    newest = await cluster.rotate(40)
    pruning = cluster.node()
    await pruning.prune_before(newest.version)
    cluster.clock.advance(3_600)
    await pruning.prune_before(newest.version)
    assert await pruning.load_version(4) is None
    assert await asleep.save_if_version(stale.next({0: C}), 3) == Conflict(newest)
    assert await cluster.node().save_if_version(stale.next({0: C}), 3) == Conflict(newest)


async def test_who_looks_often_costs_one_read_each_time() -> None:
    cluster = Cluster()
    node, newest = cluster.node(), await cluster.rotate(3)
    assert await node.load() == newest
    cluster.store.calls = 0
    for _ in range(100):
        cluster.clock.advance(2)
        assert await node.load() == newest
    assert cluster.store.calls == 100
    newest = await cluster.rotate(40)
    assert await node.load() == newest


async def test_a_store_that_seems_empty_does_not_begin_anew() -> None:
    cluster = Cluster()
    await cluster.rotate(20)
    await cluster.node().prune_before(20)
    cluster.store.listed = []
    with pytest.raises(SnapshotError.Io):
        await cluster.node().load()
    with pytest.raises(SnapshotError.Io):
        await cluster.node().save_if_absent(AssignmentSnapshot.empty().next({0: C}))


async def test_an_older_token_is_refused_whatever_its_holder_has_read(store: FaultyStore) -> None:
    cluster = Cluster(store)
    newest = await cluster.rotate(2, token=8)
    with pytest.raises(Fenced, match="token 7 is older than 8"):
        await cluster.node().save_if_version(newest.next({0: C}, token=7), 2)
    with pytest.raises(Fenced, match="token 0 is older than 8"):
        await cluster.node().save_if_version(newest.next({0: C}), 2)
    deposed = cluster.node()
    read = await deposed.load()
    assert read is not None
    await cluster.rotate(1, token=9)
    with pytest.raises(Fenced, match="older than 9"):
        await deposed.save_if_version(read.next({0: C}, token=8), 2)
    assert await cluster.node().load() == newest.next({0: A}, token=9)


async def test_a_store_that_fails_leaves_the_assignment_as_it_was(store: FaultyStore) -> None:
    cluster = Cluster(store)
    one = await cluster.rotate(1)
    node = cluster.node()
    cluster.store.writes_fail = True
    with pytest.raises(SnapshotError.Io, match="StoreUnavailable"):
        await node.save_if_version(one.next({0: B}), 1)
    assert await node.load() == one
    cluster.store.writes_fail, cluster.store.reads_fail = False, True
    with pytest.raises(SnapshotError.Io):
        await cluster.node().load()
    cluster.store.reads_fail = False
    assert isinstance(await node.save_if_version(one.next({0: B}), 1), Rotated)


async def test_acknowledgements_are_found_also_where_lists_are_behind() -> None:
    cluster = Cluster()
    await cluster.rotate(1)
    await cluster.store.freeze_lists()
    node = cluster.node()
    for _ in range(2):
        await node.acknowledge(1, B)
        await node.acknowledge(1, A)
    assert await cluster.node().acknowledged(1, {A, B}) == {A, B}
    assert await cluster.node().acknowledged(1, {A, C}) == {A}
    assert await cluster.node().acknowledged(2, {A, B}) == set()
    asking = cluster.node()
    for _ in range(3):
        assert await asking.acknowledged(1, {A, B}) == {A, B}
        cluster.store.calls = 0
    assert not cluster.store.calls, "what is known is not asked again"


async def test_acknowledgements_go_with_their_versions() -> None:
    cluster = Cluster()
    await cluster.rotate(3)
    node = cluster.node()
    await node.load()
    for version in (1, 2, 3):
        await node.acknowledge(version, A)
    await node.prune_before(3)
    assert not await node.acknowledged(2, {A})
    assert await node.acknowledged(3, {A}) == {A}


BAD = {
    "not valid JSON": (lambda good: good[:-20], "Unterminated|Expecting|delimiter"),
    "a list": (lambda good: b"[]", "not a JSON object"),
    "another's object": (lambda good: b'{"kind":"Pod"}', "`vnodes`"),
    "another version": (lambda good: good.replace(b'"version":2', b'"version":5'), "version 5"),
    "a text for a node": (lambda good: good.replace(b'{"0":2}', b'{"0":"node-2"}'), "vnode"),
    "a negative node": (lambda good: good.replace(b'{"0":2}', b'{"0":-2}'), "vnode"),
    "no UTF-8": (lambda good: b"\xff" + good, "decode"),
}


@pytest.mark.parametrize("bad", BAD)
async def test_a_damaged_version_is_named_and_can_be_replaced(bad: str) -> None:
    """A damaged version is not read as empty, and its replacement gets a new number."""
    damage, reason = BAD[bad]
    cluster = Cluster()
    one = await cluster.rotate(1)
    await _damage(cluster, one, damage)
    with pytest.raises(SnapshotError.Json, match=f"v0000000000000002.json.*({reason})"):
        await cluster.node().load()
    with pytest.raises(SnapshotError.Json):
        await cluster.node().save_if_version(one.next({}).next({0: C}), 2)
    repaired = await cluster.node().replace_damaged()
    assert (repaired.version, repaired.vnodes) == (3, one.vnodes)
    assert await cluster.node().load() == repaired
    assert await cluster.node().replace_damaged() == repaired


async def test_a_version_of_a_newer_release_is_not_replaced() -> None:
    cluster = Cluster()
    one = await cluster.rotate(1)
    await _damage(cluster, one, lambda good: good.replace(b'"format":1', b'"format":2'))
    for call in (cluster.node().load, cluster.node().replace_damaged):
        with pytest.raises(SnapshotError.Json, match="upgrade this node"):
            await call()


async def _damage(
    cluster: Cluster, one: AssignmentSnapshot, damage: Callable[[bytes], bytes]
) -> None:
    body = one.next({0: B}).to_json()
    assert damage(body) != body
    await cluster.store.create("control/assignment-snapshots/v0000000000000002.json", damage(body))
