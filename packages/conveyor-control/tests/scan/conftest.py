"""Fixtures for the scan tests."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable

import pytest


@pytest.fixture
def no_threads_left() -> Callable[[], Awaitable[None]]:
    """Return a function that waits up to five seconds for all scan threads to exit."""

    async def wait() -> None:
        async with asyncio.timeout(5):
            while any(thread.name.startswith("scan") for thread in threading.enumerate()):
                await asyncio.sleep(0.01)

    return wait
