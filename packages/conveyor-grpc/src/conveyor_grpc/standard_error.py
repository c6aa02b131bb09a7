"""Makes writes to the standard error of a router or sidecar non-blocking.

Interpreter tracebacks, warnings and settings errors bypass logging and would block on a hung log
collector. The process therefore replaces `sys.stderr` with a stream that feeds the log queue. Lines
still queued at exit are written as long as the reader accepts them.
"""

from __future__ import annotations

import io
import logging
import sys
import threading

from conveyor_sdk.log_lines import LineHandler, LineQueue, dropped_lines, standard_error

__all__ = ["dropped_lines", "log_handler", "take_standard_error"]


class _Lines(io.TextIOBase):
    """A text stream whose lines go into a queue."""

    encoding = "utf-8"
    errors = "backslashreplace"

    def __init__(self, queue: LineQueue) -> None:
        self.queue = queue
        self._lock = threading.RLock()
        self._rest = ""

    def write(self, text: str) -> int:
        with self._lock:
            *lines, self._rest = (self._rest + text).split("\n")
            for line in lines:
                self.queue.put(line)
        return len(text)

    def flush(self) -> None:
        """Queue a partial line, without blocking."""
        with self._lock:
            if self._rest:
                self.write("\n")

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.queue.descriptor


def take_standard_error() -> None:
    """Make `sys.stderr` non-blocking for the rest of the process's life.

    Call it first at startup. It does nothing if `sys.stderr` has been replaced.
    """
    queue = standard_error()
    if queue is not None:
        sys.stderr = _Lines(queue)


def log_handler() -> logging.Handler:
    """Return the process's log handler, which writes to standard error if there is one."""
    take_standard_error()
    if isinstance(sys.stderr, _Lines):
        return LineHandler(sys.stderr.queue)
    return logging.NullHandler() if sys.stderr is None else logging.StreamHandler(sys.stderr)
