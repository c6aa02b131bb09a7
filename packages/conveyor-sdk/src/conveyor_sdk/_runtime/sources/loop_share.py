"""The event loop's share of a generator that never lets go of it.

A generator that waits without `await` (`time.sleep`, a client that polls) keeps everything else in
its process from running: what it has yielded is not sent, new credit is not heard, health checks
are not answered. Nothing can interrupt it, but between two of its items the loop can have a moment.

How many moments depends on how long the loop was kept: together a twentieth of that time. So each
item of a source that polls now and then leaves at once, and one that only computes loses little.

Several generators, of partitions or pipelines, may each keep the loop for a while in one of its
turns. What counts is the whole turn.

A sidecar may take a process that stands still for long for gone, and read the source anew when it
is back. So it is remembered how long a source kept the loop: its next generator owes that from its
first item on, or its records would wait once more until the stream is given up, for ever.
"""

from __future__ import annotations

import asyncio
from time import monotonic
from weakref import WeakKeyDictionary

from conveyor_sdk.carrier.record_run import SourceRun
from conveyor_sdk.handlers.sources import Source

HELD_S = 0.03
"""A loop that was kept for so long, in seconds, is owed something."""
SHARE = 0.05
"""What it is owed, as a part of the time for which it was kept."""
MOMENT_S = 0.002
"""One moment, in seconds: enough for a batch to leave and for a health check to be answered."""
TURNS = 5
"""Turns of the loop at the end of a moment: its time may have passed before this process ran."""


_held_s: WeakKeyDictionary[Source, float] = WeakKeyDictionary()
"""How long a generator of a source has kept the loop, the latest time that it was too long."""


class _Turn:
    """The present turn of an event loop."""

    def __init__(self) -> None:
        self._since: float | None = None

    def since(self, loop: asyncio.AbstractEventLoop) -> float:
        """Return when the first generator began in this turn, which may be at this moment."""
        if self._since is None:
            self._since = monotonic()
            loop.call_soon(self._over)
        return self._since

    def _over(self) -> None:
        self._since = None


_turns: WeakKeyDictionary[asyncio.AbstractEventLoop, _Turn] = WeakKeyDictionary()


class LoopShare:
    """Tells after an item of one generator whether the loop needs a moment, and gives it.

    Args:
        source: Whose generator it is.
        run: Takes its items; told when `due` has to be asked (`SourceRun.look_at`).
    """

    def __init__(self, source: Source, run: SourceRun) -> None:
        self._run = run
        self._loop = asyncio.get_running_loop()
        self._turn = _turns.setdefault(self._loop, _Turn())
        self._source = source
        self._owed_s = _held_s.get(source, 0.0) * SHARE
        self._watch()

    def due(self) -> bool:
        """Whether to call `give` before the generator goes on."""
        if self._ran:  # the generator, or who reads it, has awaited something
            self._owed_s = 0.0
            self._watch()
            return False
        held_s = monotonic() - self._since
        if held_s > HELD_S:
            self._owed_s = max(self._owed_s, held_s * SHARE)
            _held_s[self._source] = held_s
        return self._owed_s > 0

    async def give(self) -> None:
        """Let everything else in the process run for a moment."""
        await asyncio.sleep(MOMENT_S)
        for _ in range(TURNS):
            await asyncio.sleep(0)
        # On a busy machine a moment takes longer, and what else runs here still needs as many.
        self._owed_s -= MOMENT_S
        self._watch()

    def _watch(self) -> None:
        """Notice from now on whether the loop runs."""
        self._ran = False
        self._since = self._turn.since(self._loop)
        self._run.look_at = 0.0 if self._owed_s > 0 else self._since + HELD_S
        self._loop.call_soon(self._running)

    def _running(self) -> None:
        self._ran = True
        self._run.look_at = 0.0
