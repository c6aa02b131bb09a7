"""Find out which code blocks the event loop.

A blocked loop cannot inspect itself, and afterwards the evidence is gone. A thread therefore takes
one snapshot of the loop's stack (`thread_stack`) when the loop misses its heartbeat.

Code that holds the GIL for the whole stall cannot be observed while it runs.
"""

from __future__ import annotations

import logging
import threading
import time
from pathlib import Path
from types import TracebackType
from typing import Self

from conveyor_raft.observability.thread_stack import stack_of

_log = logging.getLogger("conveyor_raft.loop_stall_tracer")
_FRAMES = 3


class LoopStallTracer:
    """A context manager that watches the thread that enters it."""

    def __init__(self, stall_seconds: float = 1.0) -> None:
        self.stall_seconds = stall_seconds
        self._watched = 0
        self._beat = 0.0
        self._seen = ""
        self._left = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="raft stall tracer", daemon=True)

    def __enter__(self) -> Self:
        self._watched = threading.get_ident()
        self._beat = time.monotonic()
        try:
            self._thread.start()
        except RuntimeError as error:
            _log.warning("stall reports will not name the blocking code: %s", error)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._left.set()

    def beat(self) -> str:
        """Record a heartbeat, and return where the loop was blocked since the last one."""
        self._beat = time.monotonic()
        seen, self._seen = self._seen, ""
        return seen

    def look(self, now: float) -> None:
        """Record the thread's stack if its heartbeat is overdue."""
        if now - self._beat >= self.stall_seconds and not self._seen:
            self._seen = where_is(self._watched)

    def _watch(self) -> None:
        while not self._left.wait(self.stall_seconds / 2):
            self.look(time.monotonic())


def where_is(thread: int) -> str:
    """Return the innermost lines of a thread, as `file:line function`."""
    return " < ".join(
        f"{Path(code.co_filename).name}:{line} {code.co_name}"
        for code, line in stack_of(thread)[:_FRAMES]
    )
