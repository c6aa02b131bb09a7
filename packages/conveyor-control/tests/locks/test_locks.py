"""Named locks exclude each other's holders on every store and under faults."""

from __future__ import annotations

import asyncio
import os
import random
from contextlib import aclosing, suppress

import pytest

from conveyor_control import (
    LeaderLeaseStore,
    LeaseError,
    LockLost,
    Locks,
    LockTimeout,
    MemoryStore,
    NodeId,
    StoreUnavailable,
)
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.simulated_time import LoopClock

pytestmark = pytest.mark.asyncio
virtual = pytest.mark.virtual_time


def process(store, owner="other", skew_ms=0):
    """Return the locks of a process that has its own connection to the store."""
    return Locks(FaultyStore(store), owner=owner, clock=LoopClock(skew_ms=skew_ms))


async def crash_holding(store, name):
    locks = process(store, "crashed")
    lock = await locks.acquire(name)
    locks.store.writes_fail = True
    await lock.release()


@pytest.mark.long
async def test_names_are_independent_and_exclusive_on_every_store(store):
    locks, inside, tokens = Locks(store, ttl=60, owner="me"), set(), {"job": [], "job:a@b=1.x": []}

    async def work(name):
        async with locks.lock(name) as lock:
            assert name not in inside
            inside.add(name)
            assert await locks.holder(name) == ("me", lock.token)
            tokens[name].append(lock.token)
            inside.remove(name)

    async with locks.election("leader").campaign():
        await asyncio.gather(*map(work, [*tokens] * 3))
    assert all(first < second < third for first, second, third in tokens.values())


async def test_locks_leave_the_leader_lease_alone():
    store = MemoryStore()
    leases = LeaderLeaseStore(store, ttl_ms=5000)
    before = await leases.try_acquire(NodeId(1), 0)
    for name in ("control", "leader-lease") * 2:
        await (await Locks(store).acquire(name)).release()
    assert await leases.load() == before.lease
    assert await leases.load_highest_token() == 1


@virtual
@pytest.mark.parametrize("skew_ms", [0, -3_600_000, 3_600_000])
@pytest.mark.parametrize("timeout", [0, 100])
async def test_a_live_holder_keeps_the_lock_and_a_crashed_one_loses_it(skew_ms, timeout):
    store = MemoryStore()
    await crash_holding(store, "job")
    await asyncio.sleep(60)
    async with process(store, "second", skew_ms).lock("job", timeout=timeout):
        with pytest.raises(LockTimeout, match="second has acquired it with token 2"):
            await process(store).acquire("job", timeout=timeout)


@virtual
async def test_short_waits_for_a_crashed_holder_add_up():
    store = MemoryStore()
    await crash_holding(store, "job")
    locks = process(store)
    with pytest.raises(LockTimeout):
        await locks.acquire("job", timeout=6)
    async with locks.lock("job", timeout=6) as lock:
        assert lock.token == 2


@virtual
async def test_a_lost_lock_cancels_its_block():
    locks = process(MemoryStore())

    async def work():
        async with locks.lock("job"):
            locks.store.writes_fail = True
            await asyncio.Event().wait()

    with pytest.raises(LockLost, match=r"'job'.*refuses to create"):
        await work()
    with pytest.raises(LockTimeout):
        await locks.acquire("job", timeout=30)
    with pytest.raises(LeaseError.Io):
        await locks.acquire("job", timeout=0)


@virtual
@pytest.mark.parametrize("calls", range(14))
async def test_cancelling_at_any_step_leaves_the_lock_free(calls):
    store = MemoryStore()
    locks = process(store)
    locks.store.before = lambda call, key: asyncio.sleep(0.1)
    with suppress(TimeoutError):
        async with asyncio.timeout(calls / 10 + 0.05), locks.lock("job"):
            await asyncio.Event().wait()
    assert await process(store).holder("job") is None


@pytest.mark.long
@virtual
@pytest.mark.parametrize("earlier", [0, 1, 3])
async def test_history_is_bounded_and_a_stalled_contender_cannot_reuse_it(earlier):
    store, resume = MemoryStore(), asyncio.Event()

    async def cycle(count):
        for _ in range(count):
            await (await process(store).acquire("job")).release()

    async def stall(call, key):
        if call == "create":
            await resume.wait()

    await cycle(earlier)
    stalled = process(store)
    stalled.store.before = stall
    waiting = asyncio.create_task(stalled.acquire("job"))
    await asyncio.sleep(0.1)
    await cycle(150)
    assert len(await store.list("")) < 200
    async with process(store).lock("job") as lock:
        resume.set()
        await asyncio.sleep(30)
        assert not waiting.done()
    assert (await waiting).token == lock.token + 1
    await waiting.result().release()


@virtual
async def test_a_deposed_leader_campaigns_again_and_observers_follow():
    store, seen = MemoryStore(), []
    first, second = process(store, "first"), process(store, "second")

    async def lead(term):
        first.store.writes_fail = term.token == 1
        await asyncio.sleep(30)
        return term.token

    running = asyncio.gather(*(one.election("jobs").run(lead) for one in (first, second)))
    async with aclosing(process(store).election("jobs").observe()) as leaders:
        while len(seen) < 3:
            if leader := await anext(leaders):
                seen.append(leader)
    assert await running == [3, 2]
    assert seen == [("first", 1), ("second", 2), ("first", 3)]
    assert await first.election("jobs").leader() is None


@pytest.mark.long
@virtual
@pytest.mark.parametrize("seed", range(int(os.environ.get("LOCK_SEEDS", "2"))))
async def test_holders_never_overlap_under_faults(seed):
    chance, store, holders, inside = random.Random(seed), MemoryStore(), [], []
    processes = [process(store, skew_ms=chance.randint(-20_000, 20_000)) for _ in range(3)]

    async def disturb(call, key):
        await asyncio.sleep(chance.uniform(0, 20 if chance.random() < 0.01 else 0.02))
        if chance.random() < 0.02:
            chance.choice(processes).store.answers_lost = chance.randint(1, 4)
            raise StoreUnavailable("injected")

    async def work(locks):
        locks.store.before = disturb
        while len(holders) < 50:
            with suppress(LockLost, LockTimeout, LeaseError.Io):
                async with locks.lock("job", timeout=chance.choice([0, 1, 30])) as lock:
                    assert not inside
                    assert all(one.token < lock.token and not one.is_held() for one in holders)
                    holders.append(lock)
                    inside.append(lock)
                    try:
                        await asyncio.sleep(chance.choice([0, 0, 0.1, 12]))
                    finally:
                        inside.clear()
            await asyncio.sleep(chance.uniform(0, 30))

    await asyncio.gather(*map(work, processes * 2))


@pytest.mark.parametrize("name", ["", "..", "a/b", "a b", "é", "a\n", "x" * 201])
async def test_an_invalid_name_is_rejected(name):
    with pytest.raises(ValueError, match="not a valid lock name"):
        await Locks("memory:").acquire(name)


async def test_a_damaged_lease_is_reported_with_its_key():
    store, key = MemoryStore(), "locks/job/control/leader-lease/v0000000000000001.json"
    await store.create(key, b"damaged")
    with pytest.raises(LeaseError.Json, match=key):
        await Locks(store).acquire("job")
