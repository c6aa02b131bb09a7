"""Gives the event loop a share of the time when a source's generator blocks it.

A generator that blocks without `await` (`time.sleep`, a polling client) stalls its whole process:
yielded records are not sent, credit is not received and health checks get no response. It cannot be
interrupted, but the loop can run briefly between two of its items.

These pauses add up to a twentieth of the time for which the loop was blocked. A source that polls
occasionally thus has each item sent at once, and a CPU-bound one loses little. Several generators
may block the loop within one iteration, so the whole iteration is measured.

A sidecar may consider a stalled process lost, and reopen the source later. The blocking time is
therefore remembered per source, and its next generator pauses from the first item on. Otherwise the
records would again wait until the stream is cancelled, indefinitely.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from time import monotonic
from weakref import WeakKeyDictionary

from conveyor_sdk.carrier.record_run import SourceRun
from conveyor_sdk.handlers.sources import Source

HELD_S = 0.03
"""Blocking the loop for longer than this many seconds earns it a pause."""
SHARE = 0.05
"""The total length of the pauses, as a fraction of the blocked time."""
MOMENT_S = 0.002
"""The length of one pause in seconds: enough to send a batch and answer a health check."""
TURNS = 5
"""Extra loop iterations after a pause, whose time may have passed while the process was
descheduled.
"""

pauses: ContextVar[bool] = ContextVar("pauses", default=True)
"""`run_pipeline` turns pauses off. Each ends a batch, so its results would depend on CPU load."""

_held_s: WeakKeyDictionary[Source, float] = WeakKeyDictionary()
"""For each source, how long its generator most recently blocked the loop beyond `HELD_S`."""


class _Turn:
    """The current iteration of an event loop."""

    def __init__(self) -> None:
        self._since: float | None = None

    def since(self, loop: asyncio.AbstractEventLoop) -> float:
        """Return when the first generator started in this iteration, which may be now."""
        if self._since is None:
            self._since = monotonic()
            loop.call_soon(self._over)
        return self._since

    def _over(self) -> None:
        self._since = None


_turns: WeakKeyDictionary[asyncio.AbstractEventLoop, _Turn] = WeakKeyDictionary()


class LoopShare:
    """Decides after each item of a generator whether to pause for the event loop.

    Args:
        source: The generator's source.
        run: The buffer for its items. Its `look_at` is set to the time when `due` must next be
            called.
    """

    def __init__(self, source: Source, run: SourceRun) -> None:
        self._run = run
        self._loop = asyncio.get_running_loop()
        self._turn = _turns.setdefault(self._loop, _Turn())
        self._source = source
        self._owed_s = _held_s.get(source, 0.0) * SHARE
        self._watch()

    def due(self) -> bool:
        """Return whether to call `give` before the generator continues."""
        if self._ran:  # The generator or its reader has awaited something.
            self._owed_s = 0.0
            self._watch()
            return False
        if not pauses.get():
            return False
        held_s = monotonic() - self._since
        if held_s > HELD_S:
            self._owed_s = max(self._owed_s, held_s * SHARE)
            _held_s[self._source] = held_s
        return self._owed_s > 0

    async def give(self) -> None:
        """Pause, so that everything else in the process can run."""
        await asyncio.sleep(MOMENT_S)
        for _ in range(TURNS):
            await asyncio.sleep(0)
        # Count the nominal length: on a busy machine a pause takes longer, but as many are needed.
        self._owed_s -= MOMENT_S
        self._watch()

    def _watch(self) -> None:
        """Start watching for the loop's next iteration."""
        self._ran = False
        self._since = self._turn.since(self._loop)
        self._run.look_at = 0.0 if self._owed_s > 0 else self._since + HELD_S
        self._loop.call_soon(self._running)

    def _running(self) -> None:
        self._ran = True
        self._run.look_at = 0.0
