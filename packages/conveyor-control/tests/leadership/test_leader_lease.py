"""Leases on every backend: there is one holder, and each new holder has a higher token."""

from __future__ import annotations

import asyncio
import json

import pytest

from conveyor_control.errors import LeaseError, StoreUnavailable
from conveyor_control.leadership.leader_lease import (
    Acquired,
    Held,
    LeaderLease,
    LeaderLeaseStore,
    lease_grants_leadership,
)
from conveyor_control.members import NodeId
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)


def facts(outcome: Acquired | Held) -> tuple[type, int, int, int, int]:
    """Return an outcome's type, sequence number, token, owner and expiry."""
    lease = outcome.lease
    return type(outcome), lease.seq, lease.token, lease.owner, lease.expires_at_ms


async def test_a_lease_is_taken_renewed_defended_and_taken_over(store: FaultyStore) -> None:
    one, two = (LeaderLeaseStore(store, 1_000) for _ in range(2))
    assert await one.load() is None
    assert facts(await one.try_acquire(ONE, 0)) == (Acquired, 1, 1, 1, 1_000)
    assert facts(await one.try_acquire(ONE, 500)) == (Acquired, 2, 1, 1, 1_500)
    assert facts(await two.try_acquire(TWO, 1_499)) == (Held, 2, 1, 1, 1_500)
    assert await two.load_seq(3) is None
    assert facts(await two.try_acquire(TWO, 1_500)) == (Acquired, 3, 2, 2, 2_500)
    assert facts(await one.try_acquire(ONE, 1_600)) == (Held, 3, 2, 2, 2_500)
    assert await one.load() == await two.load_seq(3)


async def test_of_many_that_see_the_same_expired_lease_one_has_it(store: FaultyStore) -> None:
    await LeaderLeaseStore(store, 1_000).try_acquire(ONE, 0)
    outcomes = await asyncio.gather(
        *(LeaderLeaseStore(store, 1_000).try_acquire(NodeId(node), 2_000) for node in range(2, 8))
    )
    (winner,) = [outcome.lease for outcome in outcomes if isinstance(outcome, Acquired)]
    assert {outcome.lease for outcome in outcomes} == {winner}


async def test_a_node_that_was_started_anew_has_a_greater_token(store: FaultyStore) -> None:
    """A restarted node gets a higher token, and its old process cannot reclaim the lease."""
    before, after = (LeaderLeaseStore(store, 1_000) for _ in range(2))
    old = await before.try_acquire(ONE, 0)
    new = await after.try_acquire(ONE, 100)
    assert facts(new) == (Acquired, 2, 2, 1, 1_100)
    assert await before.replace(old.lease, ONE, 200) == Held(new.lease)
    assert not before.is_mine(new.lease)


async def test_a_lease_that_is_given_back_is_free_at_once(store: FaultyStore) -> None:
    one, two = (LeaderLeaseStore(store, 1_000) for _ in range(2))
    lease = (await one.try_acquire(ONE, 0)).lease
    await one.release(lease)
    assert facts(await two.try_acquire(TWO, 1)) == (Acquired, 3, 2, 2, 1_001)
    await one.release(lease)
    assert facts(await one.try_acquire(ONE, 2))[0] is Held


async def test_a_lease_is_given_back_though_its_last_renewal_has_no_answer(
    store: FaultyStore,
) -> None:
    """A lease can be released after a renewal whose response was lost.

    See https://github.com/kubernetes/kubernetes/pull/95939, where candidates had to wait.
    """
    one = LeaderLeaseStore(store, 1_000)
    lease = (await one.try_acquire(ONE, 0)).lease
    store.answers_lost = 9
    with pytest.raises(LeaseError.Io):
        await one.replace(lease, ONE, 100)
    store.answers_lost = 0
    await one.release(lease)
    assert isinstance(await LeaderLeaseStore(store, 1_000).try_acquire(TWO, 101), Acquired)


@pytest.mark.long
async def test_ten_thousand_renewals_leave_some_hundred_objects_and_cost_one_call_each() -> None:
    clock, store = ManualClock(), FaultyStore(MemoryStore())
    leases = LeaderLeaseStore(store, 5_000, clock=clock)
    lease = (await leases.try_acquire(ONE, 0)).lease
    store.calls = 0
    for renewal in range(10_000):
        clock.advance(2)
        outcome = await leases.replace(lease, ONE, 0)
        assert isinstance(outcome, Acquired)
        lease = outcome.lease
        if renewal % 32 == 0:
            await leases.prune()
    assert lease.token == 1
    assert store.calls < 11_000
    assert len(await store.list("")) < 200
    assert facts(await LeaderLeaseStore(store, 5_000).try_acquire(TWO, 10_000)) == (
        Acquired, 10_002, 2, 2, 15_000,
    )  # fmt: skip


async def test_a_machine_that_believes_it_is_1969_can_lead() -> None:
    leases = LeaderLeaseStore(MemoryStore(), 1_000)
    taken = await leases.try_acquire(ONE, -50_000)
    assert await leases.load() == taken.lease


async def test_who_has_restored_a_store_can_have_greater_tokens() -> None:
    leases = LeaderLeaseStore(MemoryStore(), 1_000, tokens_above=70)
    assert (await leases.try_acquire(ONE, 0)).lease.token == 71
    assert (await leases.try_acquire(ONE, 1)).lease.token == 71


def lease(**changes: object) -> bytes:
    fields = {"format": 1, "seq": 1, "token": 1, "owner": "1", "expires_at_ms": 1, "ttl_ms": 1}
    return json.dumps({**fields, "incarnation": "x", **changes}).encode()


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (b"", "not valid JSON"),
        (b"[1]", "not a JSON object"),
        (b'{"seq": 1}', "format"),
        (lease(format=2), "newer release"),
        (lease(seq=7), "seq"),
        (lease(token=2**63), "token"),
        (lease(token=-1), "token"),
        (lease(owner="0"), "owner"),
        (lease(ttl_ms=10**12), "ttl_ms"),
        (lease(incarnation=None), "incarnation"),
    ],
)
async def test_what_is_no_lease_is_named_and_left_alone(body: bytes, problem: str) -> None:
    store = MemoryStore()
    await store.create("control/leader-lease/v0000000000000001.json", body)
    leases = LeaderLeaseStore(store, 1_000)
    for call in (leases.load(), leases.load_seq(1), leases.try_acquire(ONE, 10**15)):
        with pytest.raises(LeaseError.Json, match=rf"leader-lease/v0+1\.json.*{problem}"):
            await call
    assert len(await store.list("")) == 1


async def test_the_store_s_error_is_the_cause() -> None:
    store = FaultyStore(MemoryStore())
    store.writes_fail = True
    with pytest.raises(LeaseError.Io) as caught:
        await LeaderLeaseStore(store, 1_000).try_acquire(ONE, 0)
    assert isinstance(caught.value.__cause__, StoreUnavailable)


async def test_a_lease_grants_leadership_to_its_owner_until_it_runs_out() -> None:
    lease = LeaderLease(seq=1, token=1, owner=ONE, expires_at_ms=1_000)
    assert lease_grants_leadership(lease, ONE, 999)
    assert not lease_grants_leadership(lease, ONE, 1_000)
    assert not lease_grants_leadership(lease, TWO, 999)
    assert not lease_grants_leadership(None, ONE, 0)


async def test_what_makes_no_lease_is_refused() -> None:
    for ttl_ms in (0, -5, 10**9):
        with pytest.raises(ValueError, match="ms"):
            LeaderLeaseStore(MemoryStore(), ttl_ms)
    with pytest.raises(ValueError, match="not a valid node ID"):
        await LeaderLeaseStore(MemoryStore(), 1_000).try_acquire(NodeId(0), 0)
