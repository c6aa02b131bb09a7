"""A deploy breaks every instance of a stage, and the next deploy fixes them."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(280)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {order}}}
spec:
  stages:
    - {{id: numbers, source: numbers}}
    - {{id: scored, transform: scored, circuitBreaker: {{hold: 10m}}, slowStart: {{window: 2s}}}}
    - {{id: out, sink: out}}
  edges:
    - {{from: numbers, to: scored, order: {order}}}
    - {{from: scored, to: out, order: {order}}}
"""
ORDERS = ("none", "key")


async def deploy(running: Deployment, directory: Path, *, is_broken: bool) -> None:
    """Restart the instances one after the other."""
    for name in ("one", "two"):
        process, flag = running.cluster.processes[name], directory / f"{name}-is-broken"
        await asyncio.to_thread(process.stop)
        if is_broken:
            flag.touch()
        else:
            flag.unlink()
        process.start()


async def test_a_bad_deploy_makes_few_dead_letters_and_the_fix_resumes(tmp_path: Path) -> None:
    """Every other record is written, in the order of its key."""
    environment = {"DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}
    environment["CONVEYOR_DISCOVERY__INTERVAL_MS"] = "200"
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        for name in ("ends", "one", "two"):
            running.cluster.add_service(name, app("keyed_services"), {"SERVICE": name})
        running.cluster.start()
        await running.wait_for_services(4)
        for order in ORDERS:
            assert await running.apply_documents(PIPELINE.format(order=order))
            await wait_until((tmp_path / order).exists, "the first write", timeout_seconds=60)

        await deploy(running, tmp_path, is_broken=True)
        for order in ORDERS:
            said = await running.tells("the circuit breaker is open", "why", order)
            assert "API_KEY" in said
        await deploy(running, tmp_path, is_broken=False)
        (tmp_path / "enough").touch()

        for order in ORDERS:
            await running.wait_for_phase(order, "Completed")
            groups = json.loads((await running.said("dlq", "ls", order, "-o", "json"))[1])["groups"]
            dead = sum(group["letters"] for group in groups)
            rows = [line.split() for line in (tmp_path / order).read_text().splitlines()]
            missing = 0
            for partition in "01":
                numbers = [*dict.fromkeys(int(number) for of, number, _ in rows if of == partition)]
                missing += max(numbers) + 1 - len(numbers)
                for key in range(10 if order == "key" else 0):
                    ordered = [number for number in numbers if number % 10 == key]
                    assert ordered == sorted(ordered)
            assert missing <= dead <= 20
