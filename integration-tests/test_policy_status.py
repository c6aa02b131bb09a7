"""Every routing policy appears in `plan`, `status`, `why`, the metrics and the dashboard."""

from __future__ import annotations

import asyncio
import re
import shutil
import urllib.request
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import free_ports

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
pytestmark = [pytest.mark.asyncio, pytest.mark.processes, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: p}
spec:
  stages:
    - id: in
      source: endless
      rebalance: {delay: 2s, maxMoves: 1}
    - id: parse
      transform: parse
      version: v1
      shadow: {version: v2}
      loadBalancing: {strategy: latency}
    - id: score
      transform: score
      version: v1
      canary: {version: v2, duration: 1h}
      autoscale: {max: 4, window: 3s}
    - id: out
      sink: api
      rateLimit: 40/s
      circuitBreaker: {hold: 1h}
      retryBudget: {ratio: 0.5}
      slowStart: {window: 5s}
"""
POLICIES = {
    "autoscale",
    "canary",
    "circuitBreaker",
    "loadBalancing",
    "rateLimit",
    "rebalance",
    "retryBudget",
    "shadow",
    "slowStart",
}


def policies_in_metrics(port: int) -> set[str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as page:
        return set(re.findall(r'_policy_impact\{.*policy="(\w+)"', page.read().decode()))


async def test_every_policy_is_shown_everywhere(tmp_path: Path) -> None:
    metrics, sidecar_metrics, dashboard = free_ports(3)
    environment = {
        "ENDLESS_ENOUGH": str(tmp_path / "enough"),
        "FLAGS": str(tmp_path),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    router = {
        "CONVEYOR_METRICS__LISTEN_ADDR": f"127.0.0.1:{metrics}",
        "CONVEYOR_DASHBOARD__LISTEN_ADDR": f"127.0.0.1:{dashboard}",
    }
    async with deployed(tmp_path, 1, environment, router) as running:
        cluster, services = running.cluster, app("policy_services")
        cluster.add_service("in", app("endless_source"))
        for one in ("v1", "v2"):
            cluster.add_service(
                one, services, {"KIND": "transforms", "CONVEYOR_SERVICE_VERSION": one}
            )
        cluster.add_service("out", services, {"KIND": "sink", "METRICS_PORT": str(sidecar_metrics)})
        cluster.start()
        await running.wait_for_services(6)
        (tmp_path / "p.yaml").write_text(PIPELINE)
        plan = await running.tells("is new", "plan", "-f", str(tmp_path / "p.yaml"))
        assert set(re.findall(r"(\w+) of \w+ is added", plan)) == POLICIES
        assert await running.apply_documents(PIPELINE)
        await running.tells("(rateLimit: throttling)", "why", "p")
        await running.tells("stays at 1 replica, because downstream backpressure", "status")

        (tmp_path / "broken").touch()
        await running.tells("(circuitBreaker: open)", "why", "p")
        for policy in POLICIES:
            await running.tells(f"({policy}", "status")
            await running.tells(f"({policy}", "why", "p")
        assert await asyncio.to_thread(policies_in_metrics, metrics) >= POLICIES
        assert "circuitBreaker" in await asyncio.to_thread(policies_in_metrics, sidecar_metrics)

        playwright = pytest.importorskip("playwright.async_api")
        if CHROMIUM is None:
            pytest.skip("there is no Chromium (apt-get install chromium)")
        async with playwright.async_playwright() as driver:
            browser = await driver.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
            page = await browser.new_page()
            await page.goto(f"http://127.0.0.1:{dashboard}/#/pipelines/default/p")
            await page.locator(".stage :text('circuitBreaker open')").wait_for(timeout=60_000)
            shown = await page.locator("table[aria-label=Policies] strong").all_inner_texts()
            assert set(shown) >= POLICIES
            await browser.close()
