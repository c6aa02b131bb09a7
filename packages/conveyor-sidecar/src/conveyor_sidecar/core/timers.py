"""The engine's timers: a heap of callbacks on its virtual clock."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count


class Timer:
    """A scheduled callback that can be cancelled."""

    __slots__ = ("_timers", "action", "due_ms")

    def __init__(self, timers: Timers, due_ms: int, action: Callable[[], None]) -> None:
        self._timers = timers
        self.due_ms = due_ms
        self.action: Callable[[], None] | None = action

    def cancel(self) -> None:
        """Cancel the callback."""
        if self.action is not None:
            self.action = None
            self._timers.forget_one()


class Timers:
    """All timers of one engine, earliest first.

    Cancelled timers stay in the heap until they reach the top or make up most of it.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Timer]] = []
        self._numbers = count()
        self._cancelled = 0

    @property
    def next_due_ms(self) -> int | None:
        """When the earliest timer is due, or None if there is none."""
        while self._heap and self._heap[0][2].action is None:
            heapq.heappop(self._heap)
            self._cancelled -= 1
        return self._heap[0][0] if self._heap else None

    def at(self, due_ms: int, action: Callable[[], None]) -> Timer:
        """Schedule `action` for when the clock reaches `due_ms`."""
        timer = Timer(self, due_ms, action)
        heapq.heappush(self._heap, (due_ms, next(self._numbers), timer))
        return timer

    def forget_one(self) -> None:
        """Count a cancelled timer, and compact the heap if there are too many."""
        self._cancelled += 1
        if self._cancelled > 64 and self._cancelled * 2 > len(self._heap):
            self._heap = [entry for entry in self._heap if entry[2].action is not None]
            heapq.heapify(self._heap)
            self._cancelled = 0

    def run(self, now_ms: int) -> None:
        """Run the due timers in time order, including any that they schedule for now."""
        if not self._heap or self._heap[0][0] > now_ms:
            return
        while (due := self.next_due_ms) is not None and due <= now_ms:
            timer = heapq.heappop(self._heap)[2]
            action, timer.action = timer.action, None
            if action is not None:
                action()
