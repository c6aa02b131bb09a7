"""A watch always delivers the newest value, and causes no spurious wakeups."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.watch import Watch

pytestmark = pytest.mark.asyncio


async def test_a_change_between_looking_and_waiting_is_not_missed() -> None:
    watch = Watch(1)
    seen: list[int] = []

    async def follow() -> None:
        async for value in watch.values():
            seen.append(value)
            if value == 5:
                return
            watch.publish(value + 2)  # Publish while the reader is busy.

    await asyncio.wait_for(follow(), 1)
    assert seen == [1, 3, 5]


@pytest.mark.virtual_time
async def test_an_equal_value_is_no_change() -> None:
    watch = Watch((1, 2))
    waiting = asyncio.ensure_future(watch.changed(0.05))
    await asyncio.sleep(0)
    assert not watch.publish((1, 2))
    assert not await waiting
    assert watch.publish((1, 3))


@pytest.mark.virtual_time
async def test_who_waits_for_a_value_gets_it_or_a_timeout() -> None:
    watch = Watch(0)
    waiting = asyncio.ensure_future(watch.wait_for(lambda value: value > 1, 1))
    for value in (1, 2):
        await asyncio.sleep(0)
        watch.publish(value)
    assert await waiting == 2
    with pytest.raises(TimeoutError):
        await watch.wait_for(lambda value: value > 2, 0.01)
