"""A hundred sidecars register at once, stay healthy, and spread across the routers."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest
from harness.deployment import deployed

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "benchmarks"))

from control.sidecars import Crowd, Verdicts, health

SIDECARS = 100


@pytest.mark.asyncio
@pytest.mark.long
@pytest.mark.timeout(300)
async def test_a_hundred_sidecars_at_once(tmp_path: Path) -> None:
    """Registration needs few log entries and no retries, and a leader kill expires no lease."""
    async with deployed(tmp_path) as deployment:
        cluster, admin = deployment.cluster, deployment.admin
        crowd = Crowd(cluster.router_addresses, sidecars=SIDECARS, services=2)
        async with Verdicts(admin) as verdicts, crowd:
            before = (await admin.cluster_status()).commit_index
            figures = await crowd.register()
            entries = (await admin.cluster_status()).commit_index - before
            assert figures["registered"] == figures["answered"] == SIDECARS
            assert figures["repeated"] == 0
            assert entries < SIDECARS / 2
            assert len(await deployment.registered()) == 2 * SIDECARS

            # A sidecar that got a late response waits briefly before it watches.
            async with asyncio.timeout(10):
                while "none" in (watches := await crowd.watches()):
                    await asyncio.sleep(0.1)
            assert set(watches) == set(cluster.router_addresses)
            assert max(watches.values()) < SIDECARS * 2 / 3

            (await deployment.leader()).kill()
            heard = await crowd.heard()
            assert heard["unheard"] == 0
            assert not verdicts.silent
            assert await health(admin) == {"healthy": SIDECARS}
