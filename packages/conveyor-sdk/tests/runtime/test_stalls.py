"""User code that blocks the event loop is reported with its location."""

import asyncio
import logging
import time

import pytest

from conveyor_sdk import Server, sink
from conveyor_sdk._runtime.stalls import STILL_S


def waits_without_await() -> None:
    time.sleep(2 * STILL_S)


@sink
async def idle(value: int) -> None:
    pass


@pytest.mark.long
@pytest.mark.asyncio
async def test_code_that_blocks_the_loop_is_named_once(caplog: pytest.LogCaptureFixture) -> None:
    """The warning names the file, line and function, and suggests a remedy."""
    async with Server([idle]):
        for _ in range(2):
            waits_without_await()
            await asyncio.sleep(0)
    (line,) = [one.getMessage() for one in caplog.records if one.name == "conveyor_sdk.stalls"]
    assert "has been blocked for" in line
    assert "test_stalls.py:" in line
    assert " in waits_without_await: " in line
    assert "asyncio.to_thread" in line


@pytest.mark.asyncio
async def test_a_loop_that_waits_is_not_still(caplog: pytest.LogCaptureFixture) -> None:
    """A slow thread beside an idle event loop is not reported as a stall."""
    caplog.set_level(logging.WARNING)
    async with Server([idle]):
        await asyncio.to_thread(time.sleep, 1.5 * STILL_S)
    assert not [one for one in caplog.records if one.name == "conveyor_sdk.stalls"]
