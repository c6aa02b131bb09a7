"""Epoch numbers are never reused, and always exceed the epoch that is restored."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.barrier.epochs import EpochAllocator
from conveyor_control.errors import DecisionError, Fenced, StoreError, StoreUnavailable
from conveyor_control.store.base import ControlStore
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio


class World:
    def __init__(self, store: ControlStore | None = None) -> None:
        self.store = store or MemoryStore()
        self.decisions = CheckpointDecisionStore(self.store)

    async def leader(self, token: int) -> tuple[EpochAllocator, int]:
        epochs = EpochAllocator(self.store, self.decisions, reserve=4)
        return epochs, await epochs.take_over(token)

    async def commit(self, epochs: EpochAllocator, epoch: int) -> bool:
        decision = await self.decisions.decide(Decision(epoch, Verdict.Commit))
        epochs.decided(decision)
        return decision.committed


@pytest.mark.long
async def test_a_successor_uses_new_numbers_and_restores_the_newest_committed_epoch(
    store: FaultyStore,
) -> None:
    world = World(store)
    first, restored = await world.leader(1)
    assert restored == 0
    used = [await first.allocate() for _ in range(10)]
    for epoch in used[:7]:
        assert await world.commit(first, epoch)
    second, restored = await world.leader(2)
    assert restored == 7
    assert await second.allocate() > max(used)


async def test_an_epoch_that_fails_is_left_out_and_later_ones_commit() -> None:
    world = World()
    leader, _ = await world.leader(1)
    one, two, failed, four, five = [await leader.allocate() for _ in range(5)]
    leader.decided(await world.decisions.decide(Decision(failed, Verdict.Abort)))
    assert all([await world.commit(leader, epoch) for epoch in (one, two, four, five)])
    assert not await world.commit(leader, failed)
    successor, restored = await world.leader(2)
    assert restored == five
    assert await successor.allocate() > five


async def test_what_all_have_prepared_is_not_restored_without_its_decision() -> None:
    """An epoch that every node prepared is not restored if its decision was never written."""
    store = FaultyStore(MemoryStore())
    world = World(store)
    world.decisions = CheckpointDecisionStore(store, timeout=0)
    leader, _ = await world.leader(1)
    committed, prepared = await leader.allocate(), await leader.allocate()
    assert await world.commit(leader, committed)
    store.writes_fail = True
    with pytest.raises(DecisionError.Io):
        await world.commit(leader, prepared)
    store.writes_fail = False
    _, restored = await world.leader(2)
    assert restored == committed
    assert not await world.decisions.is_committed(prepared)
    assert not await world.commit(leader, prepared), "nor later"


async def test_a_predecessor_that_wakes_up_commits_nothing_more() -> None:
    world = World()
    old, _ = await world.leader(1)
    epochs = [await old.allocate() for _ in range(3)]
    _, restored = await world.leader(2)
    assert restored == 0
    assert not any([await world.commit(old, epoch) for epoch in epochs])
    await old.allocate()  # This is its last reserved epoch, which is already aborted too.
    with pytest.raises(Fenced, match="another leader"):
        await old.allocate()
    with pytest.raises(Fenced, match="1 is older than 2"):
        await old.take_over(1)


@pytest.mark.parametrize("fault", ["writes_fail", "answers_lost"])
async def test_a_store_that_fails_for_a_moment_ends_no_reign(fault: str) -> None:
    store = FaultyStore(MemoryStore())
    leader, _ = await World(store).leader(1)
    epochs = [await leader.allocate() for _ in range(4)]
    setattr(store, fault, 3)
    with pytest.raises(StoreError):
        await leader.allocate()
    setattr(store, fault, 0)
    assert [*epochs, await leader.allocate()] == [1, 2, 3, 4, 5]


async def test_a_long_reign_leaves_little_to_look_at() -> None:
    world = World()
    leader, _ = await world.leader(1)
    for _ in range(100):
        assert await world.commit(leader, await leader.allocate())
    cells = len(await world.store.list("checkpoint-decisions/epochs/"))
    successor, restored = await world.leader(2)
    assert restored == 100
    assert len(await world.store.list("checkpoint-decisions/epochs/")) <= cells + 4
    assert await successor.allocate() > 100


async def test_taking_over_in_vain_uses_no_numbers_up() -> None:
    store = FaultyStore(MemoryStore())
    world = World(store)
    leader, _ = await world.leader(1)
    store.writes_fail = True
    for _ in range(50):
        with pytest.raises(StoreUnavailable):
            await leader.take_over(2)
    store.writes_fail = False
    await leader.take_over(2)
    assert await leader.allocate() == 1


async def test_who_waits_for_a_dead_leader_is_told_by_its_successor_at_once() -> None:
    world = World()
    dead, _ = await world.leader(1)
    epoch = await dead.allocate()
    patient = CheckpointDecisionStore(world.store, timeout=3_600)
    waiting = asyncio.ensure_future(patient.wait(epoch, abort=Decision(epoch, Verdict.Abort)))
    await asyncio.sleep(0)
    await world.leader(2)
    async with asyncio.timeout(30):
        assert (await waiting).reason == "the leader with token 2 has begun"


async def test_nobody_allocates_without_taking_over() -> None:
    world = World()
    with pytest.raises(Fenced, match="call take_over first"):
        await EpochAllocator(world.store, world.decisions).allocate()


async def test_old_reservations_are_pruned() -> None:
    world, clock = World(), ManualClock()
    epochs = EpochAllocator(world.store, world.decisions, reserve=1, clock=clock)
    await epochs.take_over(1)
    for expected in range(1, 101):
        assert await epochs.allocate() == expected
        clock.advance(600)
    assert len(await world.store.list("checkpoint-epochs/")) <= 13
