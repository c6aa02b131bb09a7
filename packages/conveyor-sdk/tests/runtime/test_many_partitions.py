"""A source with thousands of partitions has no per-partition cost that grows with their number."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sdk import source
from conveyor_sdk._runtime.sources.partition_stream import Credit
from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk.context import context_of
from conveyor_sdk.wire import record_pb2, source_pb2

MANY = 2_000


def limits(records: int) -> record_pb2.Credit:
    return record_pb2.Credit(records_limit=records, bytes_limit=10**9)


@pytest.mark.asyncio
async def test_a_grant_wakes_as_many_as_it_lets_send(monkeypatch) -> None:
    """A grant wakes only as many waiters as it has credit for, in arrival order."""
    credit, sent = Credit(), []

    async def send(number: int) -> None:
        await credit.available()
        credit.spend(1, 1)
        sent.append(number)

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        for number in range(MANY):
            group.create_task(send(number))
        await asyncio.sleep(0)
        loop, callbacks = asyncio.get_running_loop(), 0
        call_soon = loop.call_soon

        def counted(*arguments, **options):
            nonlocal callbacks
            callbacks += 1
            return call_soon(*arguments, **options)

        monkeypatch.setattr(loop, "call_soon", counted)
        for granted in range(1, MANY + 1):
            credit.grant(limits(granted))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
    assert sent == list(range(MANY))
    assert callbacks < 10 * MANY


@pytest.mark.asyncio
async def test_who_waits_no_longer_passes_the_turn_on() -> None:
    """A cancelled waiter does not block the next, whether or not it was already woken."""
    credit = Credit()
    first, second, third = (asyncio.create_task(credit.available()) for _ in range(3))
    await asyncio.sleep(0)
    second.cancel()
    credit.grant(limits(5))
    first.cancel()
    assert await asyncio.wait_for(third, 10) == 5
    assert await asyncio.wait_for(credit.available(), 10) == 5


@pytest.mark.long
@pytest.mark.asyncio
async def test_partitions_that_are_opened_together_are_asked_for_once() -> None:
    """Opening many partitions rarely calls `partitions`, yet a new one is found at once."""
    names, asked = [str(number) for number in range(MANY)], 0

    def partitions() -> list[str]:
        nonlocal asked
        asked += 1
        return names

    @source(name="many", partitions=partitions, bounded=True)
    async def read(partition, resume):
        yield partition, b"1"

    finished: set[str] = set()

    async def write(answer) -> None:
        said = source_pb2.ReadResponse.FromString(answer)
        assert not said.HasField("failure"), said
        if said.HasField("finished"):
            finished.add(said.finished.partition)

    async def requests():
        yield source_pb2.ReadRequest(credit=limits(2 * MANY))
        for name in [*names, "new"]:
            if name == "new":
                names.append(name)
            yield source_pb2.ReadRequest(open=source_pb2.OpenPartition(partition=name))
        while len(finished) <= MANY:
            await asyncio.sleep(0.01)

    context = context_of(record_pb2.Call())
    async with asyncio.timeout(60):
        await SourceStream(read, context, write, asyncio.to_thread).run(requests())
    assert asked < MANY / 20
