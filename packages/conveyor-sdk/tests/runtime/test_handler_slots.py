"""Handler slots are shared fairly among callers and never granted twice."""

import asyncio

import pytest

from conveyor_sdk._runtime.handler_slots import HandlerSlots, NoSlotInTime
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_callers_take_turns():
    """A stage with many calls does not starve another stage."""
    slots, order = HandlerSlots(1), []

    async def work(caller: str) -> None:
        since = await slots.take(caller, NO_LIMIT)
        order.append(caller)
        await asyncio.sleep(0)
        slots.leave(since)

    await asyncio.gather(*map(work, "aaaabbc"))
    assert "".join(order) == "abcabaa"
    await asyncio.wait_for(work("d"), 1)


@pytest.mark.asyncio
async def test_who_leaves_the_queue_takes_no_place_along():
    """A waiter that times out or is cancelled leaks no slot, even if just granted one."""
    slots = HandlerSlots(1)
    since = await slots.take("a", NO_LIMIT)
    with pytest.raises(NoSlotInTime):
        await slots.take("b", CallTime(0.02))
    for turn_comes in (False, True):
        waiting = asyncio.create_task(slots.take("c", NO_LIMIT))
        await asyncio.sleep(0)
        if turn_comes:
            slots.leave(since)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
    since = await asyncio.wait_for(slots.take("d", NO_LIMIT), 1)
    late = asyncio.create_task(slots.take("e", NO_LIMIT))
    await asyncio.sleep(0)
    assert not late.done()
    slots.leave(since)
    slots.leave(await late)
