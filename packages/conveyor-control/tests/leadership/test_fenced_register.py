"""The tokens of a fenced register never decrease, on any backend."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.errors import Fenced, StoreUnavailable, UnknownOutcome, UnreadableObject
from conveyor_control.leadership.fenced_register import FencedRegister, FencedValue
from conveyor_control.leadership.leader_lease import LeaderLeaseStore
from conveyor_control.members import NodeId
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio


async def test_an_older_token_is_refused_and_changes_nothing(store: FaultyStore) -> None:
    old, new = (FencedRegister(store, "register") for _ in range(2))
    assert await old.write(3, b"three") == 1
    assert await new.write(5, b"five") == 2
    with pytest.raises(Fenced, match="3 is older than 5"):
        await old.write(3, b"late")
    with pytest.raises(Fenced):
        await old.replace(4, 2, b"late, too")
    assert await old.read() == FencedValue(2, 5, b"five")


async def test_who_fences_keeps_the_value_and_shuts_out_the_earlier(store: FaultyStore) -> None:
    old, new = (FencedRegister(store, "register") for _ in range(2))
    await old.write(1, b"value")
    assert await new.fence(2) == FencedValue(2, 2, b"value")
    assert await new.fence(2) == FencedValue(2, 2, b"value")
    with pytest.raises(Fenced):
        await old.write(1, b"late")


async def test_who_has_not_seen_the_value_in_force_is_shown_it(store: FaultyStore) -> None:
    one, two = (FencedRegister(store, "register") for _ in range(2))
    assert await one.replace(1, 0, b"a") is None
    assert await two.replace(1, 0, b"b") == FencedValue(1, 1, b"a")
    assert await two.replace(1, 1, b"b") is None
    assert await one.replace(1, 1, b"c") == FencedValue(2, 1, b"b")


async def test_writers_of_one_token_all_get_through() -> None:
    store = MemoryStore()
    registers = [FencedRegister(store, "register") for _ in range(5)]
    versions = await asyncio.gather(*(register.write(1, b"x") for register in registers))
    assert sorted(versions) == [1, 2, 3, 4, 5]


async def test_a_writer_keeps_writing_at_one_call_each() -> None:
    store = FaultyStore(MemoryStore())
    register = FencedRegister(store, "register")
    await register.write(1, b"")
    store.calls = 0
    for _ in range(10):
        await register.write(1, b"")
    assert store.calls == 10


@pytest.mark.parametrize(
    ("body", "problem"),
    [(b"\x89PNG", "damaged"), (b"", "damaged"), (b"conveyor-register 2 1 ab\n", "format 2")],
)
async def test_a_foreign_object_is_named_and_not_written_over(body: bytes, problem: str) -> None:
    store = MemoryStore()
    await store.create("register/v0000000000000001.json", body)
    register = FencedRegister(store, "register")
    for call in (register.read(), register.write(1, b""), register.fence(1)):
        with pytest.raises(UnreadableObject, match=rf"register/v0+1.json .*{problem}"):
            await call


async def test_a_token_from_the_future_is_overcome_by_leases_that_begin_above_it() -> None:
    store, mistake = MemoryStore(), 10**15
    register = FencedRegister(store, "register")
    await register.write(mistake, b"mistake")
    leases = LeaderLeaseStore(store, 1_000)
    lease = (await leases.try_acquire(NodeId(1), 0)).lease
    with pytest.raises(Fenced, match=str(mistake)):
        await register.write(lease.token, b"")
    again = LeaderLeaseStore(store, 1_000, tokens_above=mistake)
    lease = (await again.try_acquire(NodeId(1), 0)).lease
    assert await register.write(lease.token, b"") == 2


@pytest.mark.parametrize("token", [0, -1, 2**63])
async def test_what_is_no_token_is_refused(token: int) -> None:
    with pytest.raises(ValueError, match="not a valid fencing token"):
        await FencedRegister(MemoryStore(), "register").write(token, b"")


async def test_a_store_that_refuses_writes_is_told_as_it_is() -> None:
    store = FaultyStore(MemoryStore())
    store.writes_fail = True
    with pytest.raises(StoreUnavailable):
        await FencedRegister(store, "register").write(1, b"")


async def write_often(register: FencedRegister, clock: ManualClock, times: int, every: float):
    for _ in range(times):
        await register.write(2, b"new")
        clock.advance(every)


@pytest.mark.parametrize(("times", "every", "left_max"), [(2_400, 0.5, 370), (96, 900, 13)])
async def test_writes_prune_old_versions(times: int, every: float, left_max: int) -> None:
    store, clock = MemoryStore(), ManualClock()
    await write_often(FencedRegister(store, "jobs", clock=clock), clock, times, every)
    assert len(await store.list("jobs/")) <= left_max
    assert await FencedRegister(store, "jobs").read() == FencedValue(times, 2, b"new")


@pytest.mark.parametrize("frozen_in_create", [False, True])
async def test_a_stalled_writer_cannot_reuse_a_pruned_version(frozen_in_create: bool) -> None:
    shared, clock = MemoryStore(), ManualClock()
    store = FaultyStore(shared)
    old, new = (FencedRegister(one, "jobs", clock=clock) for one in (store, shared))
    await old.write(1, b"old")

    async def stall(call: str = "create", key: str = "") -> None:
        if call == "create":
            store.before = None
            await write_often(new, clock, 40, 10)
            assert await new.objects.read(2) is None

    if frozen_in_create:
        store.before = stall
    else:
        await stall()
    with pytest.raises(UnknownOutcome if frozen_in_create else Fenced):
        await old.write(1, b"stale")
    assert await old.read() == FencedValue(41, 2, b"new")


async def test_a_failed_prune_does_not_fail_the_write(monkeypatch, caplog) -> None:
    async def delete(keys):
        raise StoreUnavailable("403")

    store, clock = MemoryStore(), ManualClock()
    monkeypatch.setattr(store, "delete", delete)
    await write_often(FencedRegister(store, "jobs", clock=clock), clock, 20, 60)
    assert len(await store.list("jobs/")) == 20
    assert "cannot delete old objects in jobs" in caplog.text
