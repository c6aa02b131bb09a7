"""A monotonically increasing value that tasks can wait on."""

from __future__ import annotations

import asyncio


class MonotonicValue:
    """An integer that only increases, such as a revision, with a way to wait for the increase."""

    def __init__(self) -> None:
        self._value = 0
        self._next: asyncio.Future[None] | None = None
        self._closed = False

    @property
    def value(self) -> int:
        """The current value."""
        return self._value

    @property
    def closed(self) -> bool:
        """Whether the value is final."""
        return self._closed

    def raise_to(self, value: int) -> None:
        """Increase the value and wake the waiters. A lower value is ignored."""
        if value > self._value:
            self._value = value
            self._wake()

    def close(self) -> None:
        """Mark the value as final and wake the waiters."""
        self._closed = True
        self._wake()

    async def wait_above(self, value: int, timeout_s: float) -> bool:
        """Return True once the value exceeds `value` or is final, or False on a timeout."""
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + timeout_s
        while self._value <= value and not self._closed:
            if self._next is None:
                self._next = loop.create_future()
            done, _ = await asyncio.wait([self._next], timeout=max(0.0, ends_s - loop.time()))
            if not done:
                return False
        return True

    def _wake(self) -> None:
        if self._next is not None and not self._next.done():
            self._next.set_result(None)
        self._next = None
