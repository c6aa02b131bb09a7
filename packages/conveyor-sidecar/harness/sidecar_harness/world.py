"""Virtual time and its event queue."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count
from random import Random
from zlib import crc32


class World:
    """A virtual clock that jumps from event to event.

    Attributes:
        now_ms: The virtual time.
        chance: The random source.
        asides: A second random source, for choices that must not affect the rest of a seed.
        happened: The number of events so far.
        digest: A hash of all calls of `say`, which is equal for two runs of a seed.
        tale: The most recent trace lines, when a seed is replayed.
    """

    def __init__(self, seed: int, tell: bool = False) -> None:
        self.now_ms = 0
        self.chance = Random(seed)
        self.asides = Random(-2_000_000 - seed)
        self.happened = 0
        self.digest = 0
        self._tell = tell
        self._queue: list[tuple[int, int, Callable[[], object]]] = []
        self._numbers = count()

    def after(self, wait_ms: int, action: Callable[[], object]) -> None:
        """Schedule `action` after a delay. Simultaneous events run in order."""
        heapq.heappush(self._queue, (self.now_ms + wait_ms, next(self._numbers), action))

    def step(self) -> bool:
        """Run the next event, or return False if there is none."""
        if not self._queue:
            return False
        self.now_ms, _, action = heapq.heappop(self._queue)
        self.happened += 1
        action()
        return True

    def odds(self, share: float) -> bool:
        """Return True with the probability `share`."""
        return self.chance.random() < share

    def say(self, text: str) -> None:
        """Add a line to the trace."""
        self.digest = crc32(text.encode(), crc32(str(self.now_ms).encode(), self.digest))
        if self._tell:
            print(f"{self.now_ms:>7} {text}")
