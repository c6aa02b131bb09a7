"""Slow services handle each record once, and instances share the backlog."""

import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from harness import slow_services
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: slow}
spec:
  stages:
    - {id: jobs, source: jobs}
    - {id: api, sink: api, timeout: 3s}
"""
PLAIN = """
---
apiVersion: conveyor/v1
kind: Sink
metadata: {name: api}
spec: {match: {grpcService: conveyor.service.v1.Sink}}
"""


async def written(
    directory: Path,
    *sinks: str,
    count: int,
    seconds: float,
    meanwhile: Callable[[Deployment], Awaitable[None]] | None = None,
) -> tuple[list[list[int]], float]:
    """Run the pipeline to its end; return what each sink has written, and how long it took."""
    async with deployed(directory, routers=1) as running:
        outs = await slow_services.start(running, directory, *sinks, count=count, seconds=seconds)
        await running.apply_documents(PIPELINE + (PLAIN if "plain" in sinks[0] else ""))
        await running.wait_for_phase("slow", "Running")
        began = time.monotonic()
        if meanwhile is not None:
            await meanwhile(running)
        await running.wait_for_phase("slow", "Completed", timeout_seconds=120)
        took = time.monotonic() - began
        return list(map(slow_services.numbers, outs)), took


@pytest.mark.parametrize("kind", ["sink", "tiring", "plain", "plain-tiring"])
async def test_a_slow_handler_is_called_once_for_each_record(tmp_path: Path, kind: str) -> None:
    """No record is repeated when the backlog takes three timeouts, or the handler slows down."""
    ((numbers,), took) = await written(tmp_path, kind, count=250, seconds=0.04)
    assert Counter(numbers) == Counter(range(250))
    assert took < 20


async def test_two_slow_instances_share_a_small_backlog(tmp_path: Path) -> None:
    """Two instances split the backlog about evenly and halve the time."""
    (one, other), took = await written(tmp_path, "sink", "sink", count=60, seconds=0.25)
    assert sorted(one + other) == list(range(60))
    assert 22 <= len(one) <= 38
    assert took < 12


async def test_concurrency_says_how_many_handlers_run_at_once(tmp_path: Path) -> None:
    """`concurrency` applies to a single-record handler regardless of the batch size."""
    ((numbers,), took) = await written(tmp_path, "concurrent", count=60, seconds=0.25)
    assert sorted(numbers) == list(range(60))
    assert took < 4


async def test_a_broken_instance_costs_no_record(tmp_path: Path) -> None:
    """The healthy instance gets the failed records, and `status` and `why` name the broken one."""

    async def named(running: Deployment) -> None:
        async def said() -> bool:
            why, status = await running.conveyor("why", "slow"), await running.conveyor("status")
            return "no database" in why and "instance ejected" in status

        await wait_until(said, "the broken instance to be named", timeout_seconds=30)

    options = {"count": 1_500, "seconds": 0.01, "meanwhile": named}
    (numbers, nothing), _ = await written(tmp_path, "sink", "broken", **options)
    assert not nothing
    assert Counter(numbers) == Counter(range(1_500))
