"""Reports user code that blocks the event loop, by file and line.

An `async def` that blocks without `await` (`time.sleep`, `requests.get`) stalls the responses,
other handlers and health checks of its process, which then appears dead. A watchdog thread logs
where the loop is blocked.
"""

from __future__ import annotations

import asyncio
import logging
import sysconfig
import threading
import time
from pathlib import Path

from conveyor_sdk._runtime.thread_stack import stack_of

_log = logging.getLogger("conveyor_sdk.stalls")

STILL_S = 1.0
"""A loop that is blocked for this long is logged."""
AGAIN_S = 60.0
"""The minimum interval between warnings about the same line."""

_NOT_USERS = (
    *{sysconfig.get_paths()[name] for name in ("stdlib", "platstdlib", "purelib", "platlib")},
    str(Path(__file__).parents[1]),
    "<frozen",
)


class StallWatch:
    """Watches the running event loop from a thread, between `start` and `stop`."""

    def __init__(self) -> None:
        self._stopped = threading.Event()
        self._ran = 0.0
        self._said: dict[str, float] = {}

    def start(self) -> None:
        """Start watching. Must be called on the loop."""
        self._loop = asyncio.get_running_loop()
        self._run()
        watch = threading.Thread(
            target=self._watch, args=(threading.get_ident(),), name="stalls", daemon=True
        )
        try:
            watch.start()
        except RuntimeError as error:
            _log.warning("Code that blocks the event loop will not be reported: %s", error)

    def stop(self) -> None:
        """Stop watching. Must be called on the loop."""
        self._stopped.set()
        self._timer.cancel()

    def _run(self) -> None:
        self._ran = time.monotonic()
        self._timer = self._loop.call_later(STILL_S / 2, self._run)

    def _watch(self, loop_thread: int) -> None:
        while not self._stopped.wait(STILL_S / 2):
            now = time.monotonic()
            still_s = now - self._ran
            if still_s < STILL_S:
                continue
            place = _place(loop_thread)
            if place and now - self._said.get(place, -AGAIN_S) >= AGAIN_S:
                self._said[place] = now
                _log.warning(
                    "the event loop has been blocked for %.1f s at %s: this process cannot "
                    "respond meanwhile, even to health checks, so a sidecar may consider it "
                    "unavailable; move the slow call into `await asyncio.to_thread(...)`, or "
                    "declare the handler with `def` unless it is a source",
                    still_s,
                    place,
                )


def _place(thread: int) -> str:
    """Return the innermost line of user code in a thread's stack, or an empty string."""
    for code, line in stack_of(thread):
        if not code.co_filename.startswith(_NOT_USERS):
            return f"{code.co_filename}:{line} in {code.co_name}"
    return ""
