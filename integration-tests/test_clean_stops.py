"""Graceful stops and manifest changes do not lose or duplicate records.

The sink writes each record immediately and does not deduplicate.
"""

import asyncio
import time
from collections import Counter
from pathlib import Path

import pytest
from harness import slow_services
from harness.deployment import Deployment, deployed
from harness.slow_services import numbers

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: slow}
spec: {source: jobs, sink: api}
"""
COUNT = 400


async def flowing(running: Deployment, directory: Path, sinks: int) -> list[Path]:
    """Start the source and the slow sinks, and wait until each sink has written records."""
    kinds = ["sink"] * sinks
    outs = await slow_services.start(running, directory, *kinds, count=COUNT, seconds=0.03)
    await running.apply_documents(PIPELINE)

    async def begun() -> bool:
        return all(len(numbers(out)) >= 10 for out in outs)

    await wait_until(begun, "the sinks to write")
    return outs


async def test_a_slow_sink_that_is_away_for_a_while_gets_each_record_once(tmp_path: Path) -> None:
    """Stopping the only sink in the middle of a frame duplicates no record."""
    async with deployed(tmp_path, routers=1) as running:
        (out,) = await flowing(running, tmp_path, sinks=1)
        service = running.cluster.processes["sink-0"]
        service.stop()
        before = len(numbers(out))
        await asyncio.sleep(8)
        assert before == len(numbers(out)) < COUNT
        service.start()
        await running.wait_for_phase("slow", "Completed")
        assert Counter(numbers(out)) == Counter(range(COUNT))


async def test_sidecars_of_slow_sinks_are_restarted_one_by_one(tmp_path: Path) -> None:
    """Records queued at a stopping sidecar move to the other sink without duplicates."""
    async with deployed(tmp_path, routers=1) as running:
        outs = await flowing(running, tmp_path, sinks=2)
        for number in range(2):
            sidecar = running.cluster.processes[f"sink-{number}-sidecar"]
            assert await asyncio.to_thread(sidecar.stop) == 0
            sidecar.start()
            await running.wait_for_services(3)
        await running.wait_for_phase("slow", "Completed")
        assert Counter(number for out in outs for number in numbers(out)) == Counter(range(COUNT))


async def test_a_sidecar_does_not_wait_for_a_stage_that_has_lost_its_service(
    tmp_path: Path,
) -> None:
    """A sidecar stops promptly if no downstream service can acknowledge its records."""
    async with deployed(tmp_path, routers=1) as running:
        (out,) = await flowing(running, tmp_path, sinks=1)
        for service in ("sink-0", "source"):
            running.cluster.processes[service].stop()

        async def gone() -> bool:
            return len(await running.registered()) < 2

        await wait_until(gone, "the routers to know that the sink has gone")
        sidecar = running.cluster.processes["source-sidecar"]
        began = time.monotonic()
        assert await asyncio.to_thread(sidecar.stop) == 0
        assert time.monotonic() - began < 10
        assert (
            "no consumer is available for the remaining records: stage jobs of default/slow"
            in sidecar.tail()
        )
        running.cluster.start()
        await running.wait_for_phase("slow", "Completed")
        assert set(numbers(out)) == set(range(COUNT))


async def test_a_changed_document_repeats_no_record(tmp_path: Path) -> None:
    """Changing a busy stage's settings, including its parallelism, duplicates no record."""
    async with deployed(tmp_path, routers=1) as running:
        outs = await flowing(running, tmp_path, sinks=2)
        for settings in ("timeout: 20s", "retry: {attempts: 7}", "parallelism: 1"):
            stages = f"[{{id: jobs, source: jobs}}, {{id: api, sink: api, {settings}}}]"
            await running.apply_documents(
                PIPELINE.replace("source: jobs, sink: api", f"stages: {stages}")
            )
            await asyncio.sleep(1)
        await running.wait_for_phase("slow", "Completed")
        assert Counter(number for out in outs for number in numbers(out)) == Counter(range(COUNT))
