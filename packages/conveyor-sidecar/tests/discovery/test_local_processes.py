"""Tracking the processes next to a sidecar, with real servers on real ports."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from conveyor_sdk import Server, sink
from conveyor_sidecar.discovery import FoundProcess, LocalProcesses, PortScanner


@sink
def work(value: int) -> None:
    pass


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_process_that_was_restarted_is_found_soon() -> None:
    """A process that disappeared is polled every second, whatever the scan interval."""
    told: asyncio.Queue[tuple[FoundProcess, ...]] = asyncio.Queue()
    once = asyncio.Event()

    async def after_round() -> None:
        if not once.is_set():
            once.set()
            await server.close(0)
        elif not processes.processes:
            processes.interval_s = 3_600

    async with Server([work]) as server:
        scanner = PortScanner(server.port, server.port, probe_deadline_ms=10_000)
        processes = LocalProcesses(
            scanner,
            interval_s=0.1,
            changed=told.put_nowait,
            after_round=after_round,
            in_use=lambda _: False,
            answers=lambda _: 0,
            ending_max_s=1.0,
        )
        watching = asyncio.create_task(processes.watch())
        async with asyncio.timeout(20):
            assert len(await told.get()) == 1
            await told.get()
            assert not processes.processes
            async with Server([work], ports=[server.port]):
                await told.get()
                assert len(processes.processes) == 1
        watching.cancel()


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_process_that_answers_calls_stays_though_no_scan_finds_it() -> None:
    """A process that fails scans, as with a blocked event loop, stays while it answers calls."""
    told: asyncio.Queue[tuple[FoundProcess, ...]] = asyncio.Queue()
    answers = itertools.count()
    answering = True
    rounds = 0

    async def after_round() -> None:
        nonlocal rounds
        rounds += 1
        if rounds == 1:
            await server.close(0)

    async with Server([work]) as server:
        processes = LocalProcesses(
            PortScanner(server.port, server.port, probe_deadline_ms=10_000),
            interval_s=0.1,
            changed=told.put_nowait,
            after_round=after_round,
            in_use=lambda _: True,
            answers=lambda _: next(answers) if answering else 0,
            ending_max_s=0.3,
        )
        watching = asyncio.create_task(processes.watch())
        async with asyncio.timeout(30):
            assert len(await told.get()) == 1
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(told.get(), 1.5)
            answering = False
            await told.get()
            assert not processes.processes
        watching.cancel()
