"""Real processes that crash on a record and are restarted."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from conveyor_sdk import Record, Server, source
from conveyor_sidecar.dead_letters import DeadLetter, read_dead_letters

APPS = Path(__file__).parent / "apps"
NEIGHBOURS = 50
TICKS = 100
HEADERS = {f"header-{number}": str(number) for number in range(8)}


@source(name="words", bounded=True)
async def words(resume: int | None) -> AsyncIterator[tuple[Record, int]]:
    for number in range(resume or 0, NEIGHBOURS + 1):
        value = "killer" if number == NEIGHBOURS // 2 else f"word-{number}"
        yield Record(value, headers=HEADERS), number + 1


@asynccontextmanager
async def kept_alive(*arguments: str, port: int) -> AsyncIterator[list[Process]]:
    """Restart a process whenever it exits, and yield the list of all that were started."""
    started: list[Process] = []
    environ = {**os.environ, "PORT": str(port)}

    async def keep() -> None:
        while True:
            process = await asyncio.create_subprocess_exec(sys.executable, *arguments, env=environ)
            try:
                started.append(process)
                await process.wait()
            finally:
                if process.returncode is None:
                    process.kill()
                    await process.wait()

    keeper = asyncio.create_task(keep())
    try:
        yield started
    finally:
        keeper.cancel()
        await asyncio.wait({keeper})


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
@pytest.mark.parametrize("how", ["plain", "sdk"])
async def test_a_killer_is_one_dead_letter_and_takes_nobody_with_it(
    router, sidecar, tmp_path, free_port: int, how: str
) -> None:
    """Only the poison record is dead-lettered, although its header order varies between runs."""
    out = tmp_path / "out"
    retry = {"attempts": 5, "backoff": "10ms", "max": "100ms"}
    stages = [
        {"id": "words", "source": "words"},
        {"id": "mortal", "sink": "mortal", "retry": retry, "batch": {"records": 4}},
    ]
    service = kept_alive(str(APPS / "mortal_sink.py"), str(out), how, port=free_port)
    async with Server([words]) as first, service as started:
        await sidecar("a", first.port)
        await sidecar("b", free_port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.until(lambda: router.sidecars["b"].services)
        await router.apply({"spec": {"stages": stages}})
        await router.until(
            lambda: any(one.finished for one in router.positions.values()), timeout_s=60
        )
    folder = tmp_path / "b" / "dead-letters" / "default~p"
    letters = [one for one in read_dead_letters(folder) if isinstance(one, DeadLetter)]
    assert [(one.kind, b"killer" in one.record) for one in letters] == [("poison", True)]
    assert [len(known) for known in router.quarantine.values()] == [1]
    written = set(out.read_text().split())
    assert written == {f"word-{n}" for n in range(NEIGHBOURS + 1) if n != NEIGHBOURS // 2}
    assert len(started) > 2


@source(name="ticks", bounded=True)
async def ticks(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    for number in range(resume or 0, TICKS):
        await asyncio.sleep(0.05)
        yield number, number + 1


@pytest.mark.processes
@pytest.mark.long
@pytest.mark.asyncio
async def test_a_process_whose_worker_holds_its_connections_is_replaced_soon(
    router, sidecar, tmp_path, free_port: int
) -> None:
    """A killed service is replaced even though its forked worker keeps the connection open."""
    out, workers = tmp_path / "out", tmp_path / "workers"
    service = kept_alive(str(APPS / "forking_sink.py"), str(tmp_path), port=free_port)
    async with Server([ticks]) as first, service as started:
        await sidecar("a", first.port)
        # The scans are far enough apart that the restart falls between two of them.
        await sidecar("b", free_port, CONVEYOR_DISCOVERY__INTERVAL_MS="4000")
        await router.until(lambda: len(router.sidecars) == 2)
        await router.until(lambda: router.sidecars["b"].services)
        stages = [{"id": "ticks", "source": "ticks"}, {"id": "out", "sink": f"sink-{free_port}"}]
        await router.apply({"spec": {"stages": stages}})
        try:
            async with asyncio.timeout(20):
                while not workers.exists():
                    await asyncio.sleep(0.1)
            started[0].kill()
            await router.until(
                lambda: any(one.finished for one in router.positions.values()), timeout_s=60
            )
        finally:
            for worker in workers.read_text().split():
                os.kill(int(worker), signal.SIGKILL)
    assert {int(line) for line in out.read_text().split()} == set(range(TICKS))
    assert not [*read_dead_letters(tmp_path / "b" / "dead-letters" / "default~p")]
