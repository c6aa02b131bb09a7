"""When another node's lease may be taken, measured only by the observer's clock."""

from __future__ import annotations

from dataclasses import replace

import pytest

from conveyor_control.core.leader_lease import LeaderLease, LeaseObserver
from conveyor_control.members import NodeId

ME, OTHER = NodeId(1), NodeId(2)
LEASE = LeaderLease(1, 1, OTHER, expires_at_ms=0, incarnation="a", ttl_ms=5_000)


def test_a_lease_is_free_when_it_was_seen_unchanged_for_its_time_and_the_clocks_error() -> None:
    """The wait depends on neither the owner's clock nor the observer's poll interval."""
    observer = LeaseObserver(ME, 0.05)
    observer.see(LEASE, 100.0)
    observer.see(LEASE, 104.0)
    assert observer.free_at() == pytest.approx(105.25)
    observer.see(replace(LEASE, seq=2), 105.0)
    assert observer.free_at() == pytest.approx(110.25)


def test_no_lease_and_one_that_was_given_back_are_free_at_once() -> None:
    observer = LeaseObserver(ME, 0.05)
    observer.see(None, 100.0)
    assert observer.free_at() <= 100.0
    observer.see(LEASE.given_back(), 101.0)
    assert observer.free_at() <= 101.0


def test_a_lease_with_the_observer_s_own_id_is_waited_out() -> None:
    observer = LeaseObserver(ME, 0.05)
    observer.see(replace(LEASE, owner=ME), 100.0)
    assert observer.free_at() == pytest.approx(105.25)


def test_a_deleted_lease_is_waited_out_from_when_it_was_first_missed() -> None:
    """The wait is the longer of the observer's TTL and the last TTL that it saw."""
    observer = LeaseObserver(ME, 0.05)
    observer.see(LEASE, 100.0)
    observer.see(None, 102.0)
    assert observer.free_at(missing_ttl_ms=1_000) == pytest.approx(107.25)
    assert observer.free_at(missing_ttl_ms=10_000) == pytest.approx(112.5)
