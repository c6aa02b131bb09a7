"""A deadline timer fires once, at its most recently set deadline."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_raft.support.deadline_timer import DeadlineTimer

pytestmark = pytest.mark.asyncio


@pytest.mark.virtual_time
async def test_a_deadline_that_moves_on_needs_no_other_timer() -> None:
    """A later deadline reuses the running timer, and an earlier one replaces it."""
    loop, rung = asyncio.get_running_loop(), list[float]()
    alarm = DeadlineTimer(loop, lambda: rung.append(loop.time()))
    begin = loop.time()
    alarm.set(begin + 0.01)
    timer = alarm._timer
    alarm.set(begin + 0.05)
    assert alarm._timer is timer
    await asyncio.sleep(0.03)
    assert rung == []
    await asyncio.sleep(0.04)
    assert len(rung) == 1
    assert rung[0] >= begin + 0.05
    alarm.set(loop.time() + 60)
    alarm.set(loop.time() + 0.01)
    await asyncio.sleep(0.02)
    assert len(rung) == 2


@pytest.mark.virtual_time
async def test_what_was_taken_back_does_not_ring() -> None:
    """A cleared or cancelled deadline does not fire, and cancelling leaves no timer."""
    loop, rung = asyncio.get_running_loop(), list[float]()
    alarm = DeadlineTimer(loop, lambda: rung.append(loop.time()))
    alarm.set(loop.time() + 0.01)
    alarm.set(None)
    await asyncio.sleep(0.02)
    alarm.set(loop.time() + 0.01)
    alarm.cancel()
    await asyncio.sleep(0.02)
    assert rung == []
    assert alarm._timer is None
