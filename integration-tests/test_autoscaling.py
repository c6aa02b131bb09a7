"""The desired replicas of a slow sink, and a frozen source, on real processes."""

from __future__ import annotations

import asyncio
import re
import urllib.request
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import free_ports

pytestmark = [pytest.mark.asyncio, pytest.mark.processes, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: p}
spec:
  stages:
    - {id: in, source: endless, rebalance: {freeze: true}}
    - id: out
      sink: api
      autoscale: {max: 2, window: 3s, scaleDownAfter: 6s}
"""


def desired_replicas(port: int) -> list[str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as page:
        return re.findall(r"^conveyor_router_desired_replicas\S+ (.+)$", page.read().decode(), re.M)


async def test_only_real_overload_changes_the_desired_replicas(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    environment = {"ENDLESS_ENOUGH": str(tmp_path / "enough"), "HEARTBEAT_INTERVAL_SECS": "1"}
    sink = {"KIND": "sink", "FLAGS": str(tmp_path)}
    router = {"CONVEYOR_METRICS__LISTEN_ADDR": f"127.0.0.1:{port}"}
    async with deployed(tmp_path, 1, environment, router) as running:
        cluster = running.cluster
        first_source = cluster.add_service("in-1", app("endless_source"))
        cluster.add_service("out-1", app("policy_services"), sink)
        cluster.start()
        await running.wait_for_services(2)
        assert await running.apply_documents(PIPELINE + "      rateLimit: 20/s")
        await running.tells("stays at 1 replica, because `rateLimit`", "status")
        assert await asyncio.to_thread(desired_replicas, port) == ["1.0"]

        (tmp_path / "p.yaml").write_text(PIPELINE)
        await running.tells("rateLimit of out is removed", "plan", "-f", str(tmp_path / "p.yaml"))
        assert await running.apply_documents(PIPELINE)
        await running.tells("wants 2 replicas and has 1", "status")

        added = cluster.add_service("out-2", app("policy_services"), sink)
        for process in (*added, *cluster.add_service("in-2", app("endless_source"))):
            process.start()
        await running.wait_for_services(4)
        await running.tells("at its maximum of 2 replicas", "why", "p")
        await running.tells("frozen; 1 partition would move", "why", "p")

        for process in (*reversed(added), *reversed(first_source)):
            process.kill()
        await running.tells("frozen; 0 partitions would move", "status")
        await running.tells("wants 2 replicas and has 1", "status")
        assert await asyncio.to_thread(desired_replicas, port) == ["2.0"]
        (reader,) = (await running.admin.pipeline_status("p")).stages[0].instances
        assert reader.partitions == 2

        # At the source's full rate, even a fast sink is above its target on a loaded machine.
        (tmp_path / "slow").touch()
        (tmp_path / "fast").touch()
        await running.tells("wants 1 replica and has 1", "status", timeout_seconds=120)
