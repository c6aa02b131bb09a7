"""Edge guarantees with real sidecars and services: order under failures, and slow branches."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from itertools import groupby
from pathlib import Path

import pytest

from conveyor_sdk import Busy, Record, Retry, Server, sink, source, transform

KEYS = 7


def keyed_numbers(count: int, pause_s: float = 0.02):
    """Return a source of numbers, keyed by their remainder."""

    @source(name="numbers", bounded=True)
    async def numbers(resume: bytes | None) -> AsyncIterator[tuple[Record, bytes]]:
        for number in range(int(resume) if resume else 0, count):
            if number % 100 == 0:
                await asyncio.sleep(pause_s)
            yield Record(number, key=b"%d" % (number % KEYS)), str(number + 1).encode()

    return numbers


def finished(router):
    return lambda: bool(router.positions) and all(p.finished for p in router.positions.values())


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("order", ["key", "partition"])
async def test_an_order_survives_failures_and_a_killed_sidecar(router, sidecar, order) -> None:
    """No record is first written before an earlier one of its key, and the newest is last."""
    written: list[int] = []
    refused: set[int] = set()

    @transform(name="work", concurrency=4)
    async def work(value: int) -> int:
        if value % 97 == 3 and value not in refused:
            refused.add(value)
            raise Retry("not at once", after=0.01)
        return value

    @sink(name="collect", concurrency=4)
    async def collect(value: int) -> None:
        if value % 89 == 5 and -value not in refused:
            refused.add(-value)
            raise Busy("in a moment", after=0.01)
        written.append(value)

    count = 2_000
    stages = [
        {"id": "numbers", "source": "numbers"},
        {"id": "work", "transform": "work"},
        {"id": "collect", "sink": "collect"},
    ]
    edges = [
        {"from": "numbers", "to": "work", "order": order},
        {"from": "work", "to": "collect", "order": order},
    ]
    async with (
        Server([keyed_numbers(count)]) as one,
        Server([work]) as two,
        Server([work]) as three,
        Server([collect]) as four,
    ):
        ports = {"a": one.port, "b": two.port, "c": three.port, "d": four.port}
        running = {name: await sidecar(name, port) for name, port in ports.items()}
        await router.until(lambda: len(router.sidecars) == 4)
        await router.apply({"spec": {"stages": stages, "edges": edges}})
        await router.until(lambda: router.commits_total >= 1)
        await running["b"].kill()
        await sidecar("b", ports["b"])
        await router.until(finished(router))
    assert set(written) == set(range(count))
    turn = (lambda value: value % KEYS) if order == "key" else (lambda value: 0)
    for _, same in groupby(sorted(dict.fromkeys(written), key=turn), key=turn):
        first_writes = list(same)
        assert first_writes == sorted(first_writes)
    for key in range(KEYS):
        values = [value for value in written if value % KEYS == key]
        assert values[-1] == max(values)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_stuck_branch_spills_while_the_other_goes_on(
    router, sidecar, tmp_path: Path
) -> None:
    """The fast branch gets more than fits in memory, and the stuck one later gets all in order."""
    count = 25_000
    fast: list[int] = []
    slow: list[int] = []
    released = asyncio.Event()

    @sink(name="fast")
    async def take(values: list[int]) -> None:
        fast.extend(values)

    @sink(name="slow")
    async def hesitate(values: list[int]) -> None:
        if not released.is_set():
            raise Busy("its target is down", after=0.05)
        slow.extend(values)

    stages = [
        {"id": "numbers", "source": "numbers"},
        {"id": "fast", "sink": "fast"},
        {"id": "slow", "sink": "slow"},
    ]
    edges = [
        {"from": "numbers", "to": "fast"},
        {"from": "numbers", "to": "slow", "slow": "spill", "order": "partition"},
    ]
    spilled = tmp_path / "a" / "spill"
    async with (
        Server([keyed_numbers(count, 0)]) as one,
        Server([take]) as two,
        Server([hesitate]) as three,
    ):
        for name, port in (("a", one.port), ("b", two.port), ("c", three.port)):
            await sidecar(name, port)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply({"spec": {"stages": stages, "edges": edges}})
        async with asyncio.timeout(30):
            while len(fast) < count:
                await asyncio.sleep(0.01)
        assert not slow
        assert len(list(spilled.iterdir())) > 5
        released.set()
        await router.until(finished(router), 30)
    assert slow == list(range(count))
    assert not list(spilled.iterdir())
