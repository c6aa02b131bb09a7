"""An event loop in a thread, so that tests and their database clients can block."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from conveyor_sdk.process.backoff import Backoff

T = TypeVar("T")

POLL_S = 0.01


class Background:
    """Runs coroutines until it is closed.

    Args:
        timeout: The time limit for anything that a test waits for, in seconds.

    Attributes:
        main: The task that keeps the loop running.
    """

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        started: Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = Future()

        async def serve() -> None:
            closing = asyncio.Event()
            self.main = asyncio.current_task()
            started.set_result((asyncio.get_running_loop(), closing))
            await closing.wait()

        self._thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
        self._thread.start()
        self._loop, self._closing = started.result()

    def start(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine. It is cancelled at `close` if it is still running."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def run(self, coroutine: Coroutine[Any, Any, T], what: str) -> T:
        """Run a coroutine and return its result. `what` completes "timed out waiting for"."""
        future = self.start(coroutine)
        try:
            return future.result(self.timeout)
        except TimeoutError:
            if not future.cancel():
                return future.result()
            raise AssertionError(f"timed out waiting for {what}") from None

    def close(self) -> None:
        """Cancel all tasks and close the loop."""
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join(self.timeout)


def wait_until(condition: Callable[[], T | None], what: str, timeout: float) -> T:
    """Poll `condition` until it returns a true value, and return that value."""
    deadline, backoff = time.monotonic() + timeout, Backoff(POLL_S, 20 * POLL_S)
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(backoff.delay())
    return value
