"""The heartbeats of a sidecar that stops."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sdk import Server, sink


@pytest.mark.long
@pytest.mark.asyncio
async def test_no_heartbeat_follows_the_last_counters(router, sidecar) -> None:
    """No heartbeat follows deregistration, or the routers would mark their totals incomplete."""

    @sink
    async def nothing(values: list[bytes]) -> None:
        """Get no record."""

    async with Server([nothing]) as server:
        running = await sidecar("a", server.port)
        await router.until(lambda: "a" in router.heartbeats)
        router.deregistering_s = 0.6  # This spans three heartbeats.
        stopping = asyncio.create_task(running.stop())
        await router.until(lambda: router.left)
        last = router.heartbeats["a"]
        await stopping
    assert router.heartbeats["a"] is last
