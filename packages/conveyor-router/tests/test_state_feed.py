"""How streams are notified of changes."""

import asyncio

import pytest

from conveyor_router.monotonic_value import MonotonicValue


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_rise_wakes_all_who_wait_below_it() -> None:
    """No waiter misses an increase, whether it happens before or during the wait."""
    level = MonotonicValue()
    waits = [asyncio.ensure_future(level.wait_above(0, 5)) for _ in range(3)]
    await asyncio.sleep(0)
    level.raise_to(7)
    assert await asyncio.gather(*waits) == [True] * 3
    assert await level.wait_above(6, 5)
    assert not await level.wait_above(7, 0.01)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_rise_that_is_not_enough_is_waited_out() -> None:
    """A wait for seven does not end at three."""
    level = MonotonicValue()
    wait = asyncio.ensure_future(level.wait_above(6, 0.05))
    await asyncio.sleep(0)
    level.raise_to(3)
    assert not await wait


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_it_never_falls() -> None:
    """A lower value is ignored and wakes no waiter."""
    level = MonotonicValue()
    level.raise_to(7)
    level.raise_to(3)
    assert level.value == 7
    assert not await level.wait_above(7, 0.01)


@pytest.mark.asyncio
async def test_the_end_wakes_everybody() -> None:
    """Streams end with the node instead of timing out."""
    level = MonotonicValue()
    wait = asyncio.ensure_future(level.wait_above(0, 60))
    await asyncio.sleep(0)
    level.close()
    assert await wait
    assert level.closed
