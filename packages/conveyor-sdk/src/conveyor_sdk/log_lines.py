"""Non-blocking logging to standard error.

If a log collector hangs, its pipe fills and the next write blocks. On an event loop, that would
stall calls, heartbeats and signal handling. Lines therefore go into a bounded queue that a
dedicated thread writes out. When the queue is full, lines are dropped and counted, and the count is
logged once the collector resumes.

Invariants:

- Logging never blocks. Only `flush` does, for a bounded time and only while the reader makes
  progress.
- The thread writes directly to the descriptor. A thread blocked inside a Python file object would
  hold its lock, and the interpreter aborts at exit if it cannot acquire that lock.
- A forked child has no writer thread and may exit at any time, so it writes synchronously.
"""

from __future__ import annotations

import atexit
import logging
import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

BYTES_MAX = 4 * 1024 * 1024
"""The capacity of the queue: about 10,000 lines."""
LINE_OVERHEAD = 64
"""The bytes that a queued line occupies in addition to its text."""
LINE_TIMEOUT_S = 1.0
"""A flush is abandoned if the reader accepts no line for this long."""
FLUSH_S = 3.0
"""How long an exiting process waits for a slow reader."""


def dropped_text(count: int) -> str:
    """Return the notice that replaces `count` dropped lines."""
    return (
        f"{count} {'line was' if count == 1 else 'lines were'} dropped: the log was not being read"
    )


class LineQueue:
    """A thread-safe queue of lines that a dedicated thread writes to one descriptor.

    Args:
        descriptor: The descriptor to write to. The queue neither closes nor reconfigures it.
        notice: Formats the notice for a number of dropped lines. Called on the writer thread.
        bytes_max: The capacity of the queue.

    Attributes:
        dropped: The total number of lines that were not written.
    """

    def __init__(
        self,
        descriptor: int,
        notice: Callable[[int], str] = dropped_text,
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self.notice = notice
        self.dropped = 0
        self.descriptor = descriptor
        self._bytes_max = bytes_max
        self._begin()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._in_child)
        threading.Thread(target=self._write_all, name="log-lines", daemon=True).start()

    def _begin(self) -> None:
        self._changed = threading.Condition()
        self._waiting: deque[bytes | int] = deque()  # An integer is a count of dropped lines.
        self._bytes = 0
        self._missing = 0  # Lines dropped after the last queued line.
        self._busy = False
        self._broken = False
        self._taken = 0
        self._child = False

    def _in_child(self) -> None:
        self._begin()
        self._child = True

    def put(self, line: str) -> None:
        """Queue a line, given without its newline, or drop it if the queue is full."""
        data = line.encode(errors="backslashreplace") + b"\n"
        if self._child:
            self._send(data)
            return
        size = len(data) + LINE_OVERHEAD
        with self._changed:
            # After a drop, keep dropping until the queue is half empty, so that the log has one gap
            # instead of many.
            full = self._bytes + size > self._bytes_max
            if full or (self._missing and self._bytes > self._bytes_max // 2):
                self.dropped += 1
                self._missing += 1
                return
            if self._missing:
                self._waiting.append(self._missing)
                self._missing = 0
            self._waiting.append(data)
            self._bytes += size
            self._changed.notify_all()

    def flush(self, timeout_s: float = FLUSH_S, line_timeout_s: float = LINE_TIMEOUT_S) -> bool:
        """Wait for the queue to be written, and return whether it was.

        Args:
            timeout_s: The total time limit.
            line_timeout_s: The time limit for one line, after which the reader counts as stuck.
        """
        end = time.monotonic() + timeout_s
        with self._changed:
            while self._busy or self._pending():
                taken, left = self._taken, min(line_timeout_s, end - time.monotonic())
                if left <= 0 or not self._changed.wait_for(lambda: self._taken != taken, left):  # noqa: B023
                    return False
        return True

    def _pending(self) -> bool:
        return bool(self._waiting) or (self._missing > 0 and not self._broken)

    def _write_all(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(self._pending)
                self._busy = True
                if self._waiting:
                    item = self._waiting.popleft()
                else:
                    item, self._missing = self._missing, 0
                if isinstance(item, bytes):
                    self._bytes -= len(item) + LINE_OVERHEAD
            sent = self._send(item if isinstance(item, bytes) else self._gap(item))
            with self._changed:
                self._broken = not sent
                if not sent:
                    self.dropped += isinstance(item, bytes)
                    self._missing += 1 if isinstance(item, bytes) else item
                self._busy = False
                self._taken += 1
                self._changed.notify_all()

    def _gap(self, count: int) -> bytes:
        return self.notice(count).encode(errors="backslashreplace") + b"\n"

    def _send(self, data: bytes) -> bool:
        """Write all of `data`, blocking as needed. Return False if the write fails."""
        while data:
            try:
                data = data[os.write(self.descriptor, data) :]
            except BlockingIOError:  # Another user of the descriptor has made it non-blocking.
                ready = select.poll()
                ready.register(self.descriptor, select.POLLOUT)
                ready.poll()
            except OSError:
                return False
        return True


class LineHandler(logging.Handler):
    """A non-blocking logging handler that writes to a `LineQueue`.

    Notices about dropped lines use this handler's format.
    """

    def __init__(self, queue: LineQueue) -> None:
        super().__init__()
        self.queue = queue
        queue.notice = self._notice

    def _notice(self, count: int) -> str:
        said = {"name": __name__, "levelno": logging.WARNING, "levelname": "WARNING"}
        return self.format(logging.makeLogRecord({**said, "msg": dropped_text(count)}))

    def emit(self, record: logging.LogRecord) -> None:
        """Format the record in the calling thread, which has its context, and queue it."""
        try:
            self.queue.put(self.format(record))
        except Exception:
            self.handleError(record)


_queues: dict[int, LineQueue] = {}


def standard_error() -> LineQueue | None:
    """Return the queue for this process's standard error. It is flushed at exit.

    Returns None if the process has no standard error, or if `sys.stderr` has been replaced, for
    example by a test's buffer.
    """
    own = sys.__stderr__
    if own is None or sys.stderr is not own:
        return None
    try:
        descriptor = own.fileno()
    except (OSError, ValueError):
        return None
    if descriptor not in _queues:
        _queues[descriptor] = LineQueue(descriptor)
        atexit.register(_queues[descriptor].flush)
    return _queues[descriptor]


def flush_standard_error(timeout_s: float = FLUSH_S) -> None:
    """Flush queued lines, with a timeout. Call it before exiting without cleanup."""
    for queue in _queues.values():
        queue.flush(timeout_s)


def dropped_lines() -> int:
    """Return the number of lines that this process has dropped."""
    return sum(queue.dropped for queue in _queues.values())


class _LastResort(logging.Handler):
    """A non-blocking replacement for `logging.lastResort`."""

    def emit(self, record: logging.LogRecord) -> None:
        queue = standard_error()
        if queue is not None:
            queue.put(self.format(record))
        elif sys.stderr is not None:
            sys.stderr.write(f"{self.format(record)}\n")


@contextmanager
def patient_last_resort() -> Iterator[None]:
    """Make `logging.lastResort` non-blocking for the duration of the block.

    This affects only programs that configure no logging, because Python uses that handler only when
    there is no other.
    """
    before = logging.lastResort
    if before is not None:
        logging.lastResort = _LastResort(before.level)
    try:
        yield
    finally:
        logging.lastResort = before


def standard_error_handler() -> logging.Handler:
    """Return a logging handler for standard error that never blocks.

    Use it when you configure logging yourself, so that a stuck log collector cannot stall the
    service. Lines are dropped and counted when its queue is full.

    ```python
    logging.basicConfig(level=logging.INFO, handlers=[standard_error_handler()])
    ```
    """
    queue = standard_error()
    return logging.StreamHandler() if queue is None else LineHandler(queue)
