"""Missed heartbeats lead to recorded lease expiries."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from conveyor_raft.router import RouterCommand, ServiceHealth
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.reaper import QUARANTINE_KEEP_MS, reap, reap_once
from conveyor_router.testing import InProcessRouter, router_cluster

LEASE_MS = 1_000


@pytest_asyncio.fixture
async def router() -> AsyncIterator[InProcessRouter]:
    async with router_cluster() as (router,):
        yield router


class Time:
    """A fake monotonic clock for a control plane."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = ControlPlane.now_ms()
        monkeypatch.setattr(ControlPlane, "now_ms", lambda plane: self.now)


async def register(router: InProcessRouter, count: int) -> None:
    for number in range(count):
        await router.plane.propose(
            RouterCommand.RegisterSidecar(
                sidecar_id=f"s{number}", endpoint=f"s{number}:1", boot_id="1", lease_ms=LEASE_MS
            )
        )
    await reap_once(router.plane)


@pytest.mark.asyncio
async def test_a_silent_sidecar_is_unhealthy_then_gone(
    router: InProcessRouter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is unhealthy after one lease and removed after two more. Live sidecars stay."""
    time = Time(monkeypatch)
    await register(router, 2)
    plane = router.plane
    time.now += LEASE_MS
    plane.liveness.beat_sidecar("s1", time.now)
    await reap_once(plane)
    record = (await router.state()).sidecars["s0"]
    assert record.health is ServiceHealth.UNHEALTHY
    assert "not heard of" in record.health_reason
    time.now += 2 * LEASE_MS
    plane.liveness.beat_sidecar("s1", time.now)
    await reap_once(plane)
    assert set((await router.state()).sidecars) == {"s1"}


@pytest.mark.asyncio
async def test_a_mass_expiry_is_held_back_until_a_quorum_confirms(
    router: InProcessRouter, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The delay is reported first, and the decisions follow one lease later."""
    time = Time(monkeypatch)
    await register(router, 6)
    time.now += LEASE_MS
    with caplog.at_level(logging.WARNING):
        await reap_once(router.plane)
    assert "delaying lease expiries" in caplog.text
    assert len(router.plane.liveness.held) == 6
    records = (await router.state()).sidecars.values()
    assert {record.health for record in records} == {ServiceHealth.HEALTHY}
    time.now += LEASE_MS
    await reap_once(router.plane)
    records = (await router.state()).sidecars.values()
    assert {record.health for record in records} == {ServiceHealth.UNHEALTHY}


@pytest.mark.asyncio
async def test_a_leader_that_stood_still_expires_nobody(
    router: InProcessRouter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Heartbeats sent during the stall have not been processed yet."""
    time = Time(monkeypatch)
    await register(router, 2)
    looking = asyncio.create_task(reap(router.plane, 0.05))
    await asyncio.sleep(0)
    time.now += 10 * LEASE_MS
    await asyncio.sleep(0.2)
    looking.cancel()
    records = (await router.state()).sidecars.values()
    assert [record.health for record in records] == [ServiceHealth.HEALTHY] * 2


@pytest.mark.asyncio
async def test_a_quiet_look_writes_nothing(router: InProcessRouter) -> None:
    """A check that finds nothing writes no log entry."""
    await register(router, 2)
    before = router.node.status().last_index
    await reap_once(router.plane)
    assert router.node.status().last_index == before


@pytest.mark.asyncio
async def test_a_quarantine_ends(router: InProcessRouter, monkeypatch: pytest.MonkeyPatch) -> None:
    """A record is released only after the retention period."""
    plane = router.plane
    await plane.propose(RouterCommand.CreatePipeline(pipeline_id="p", manifest=b"{}", digest="d"))
    poison = {"stage": "s", "fingerprint": "0f" * 16, "size": 9}
    await plane.propose(RouterCommand.QuarantineRecords(pipeline_id="p", records=(poison,)))
    began = ControlPlane.wall_ms()
    for age_ms, left in ((QUARANTINE_KEEP_MS - 60_000, 1), (QUARANTINE_KEEP_MS + 60_000, 0)):
        monkeypatch.setattr(ControlPlane, "wall_ms", lambda plane, age_ms=age_ms: began + age_ms)
        await reap_once(plane)
        assert len((await router.state()).quarantine) == left
