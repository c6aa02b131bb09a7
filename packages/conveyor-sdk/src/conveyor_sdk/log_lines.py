"""Lines on their way to standard error, whoever reads it, or does not.

What for: a log collector that hangs fills its pipe, and the next write waits until somebody reads.
On an event loop that wait stops everything: calls, heartbeats, the signal that should end the
process. So lines are put into a bounded queue, and a thread of its own writes them. What finds the
queue full is dropped and counted, and a line says how many as soon as the collector reads again.

Rules kept:

- Nobody who logs ever waits. Only `flush` does, for a bounded time, and only while somebody reads.
- The thread writes to the descriptor itself. A thread that is stuck within a file object of Python
  holds its lock, and the interpreter aborts at its end when it cannot have it.
- A forked child has no such thread, and may end at any moment: it writes its lines at once.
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
"""What may wait: some 10,000 lines."""
LINE_OVERHEAD = 64
"""What a waiting line takes besides its text."""
LINE_TIMEOUT_S = 1.0
"""A reader that takes nothing for so long is not waited for."""
FLUSH_S = 3.0
"""How long the end of a process waits for a slow reader."""


def dropped_text(count: int) -> str:
    """Say how many lines are missing here."""
    return f"{count} {'line was' if count == 1 else 'lines were'} dropped: nobody read the log"


class LineQueue:
    """Lines for one descriptor, written by a thread of its own; safe to use from any thread.

    Args:
        descriptor: Where to write; it stays open and as it is.
        notice: Makes the line that stands where lines are missing, from their number; called on the
            writing thread.
        bytes_max: How much may wait.

    Attributes:
        dropped: Lines that were not written, since the start.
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
        self._waiting: deque[bytes | int] = deque()  # a number stands for so many missing lines
        self._bytes = 0
        self._missing = 0  # at the end of the queue
        self._busy = False
        self._broken = False
        self._taken = 0
        self._child = False

    def _in_child(self) -> None:
        self._begin()
        self._child = True

    def put(self, line: str) -> None:
        """Have a line written, without its end; or drop and count it. Never waits."""
        data = line.encode(errors="backslashreplace") + b"\n"
        if self._child:
            self._send(data)
            return
        size = len(data) + LINE_OVERHEAD
        with self._changed:
            # Once a line is missing, all are until there is room for many: one gap, not a hundred.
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
        """Wait until everything is written; tell whether it is.

        Args:
            timeout_s: How long at most.
            line_timeout_s: How long at most for one line: a reader that takes none has hung.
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
        """Write it all, however long it takes; False if the reader is gone or the disk full."""
        while data:
            try:
                data = data[os.write(self.descriptor, data) :]
            except BlockingIOError:  # somebody who shares the descriptor has made it so
                ready = select.poll()
                ready.register(self.descriptor, select.POLLOUT)
                ready.poll()
            except OSError:
                return False
        return True


class LineHandler(logging.Handler):
    """A logging handler that writes to a `LineQueue`: whoever logs does not wait for the reader.

    The lines that say what is missing have its format.
    """

    def __init__(self, queue: LineQueue) -> None:
        super().__init__()
        self.queue = queue
        queue.notice = self._notice

    def _notice(self, count: int) -> str:
        said = {"name": __name__, "levelno": logging.WARNING, "levelname": "WARNING"}
        return self.format(logging.makeLogRecord({**said, "msg": dropped_text(count)}))

    def emit(self, record: logging.LogRecord) -> None:
        """Format the record here, for only here its context is known; have it written."""
        try:
            self.queue.put(self.format(record))
        except Exception:
            self.handleError(record)


_queues: dict[int, LineQueue] = {}


def standard_error() -> LineQueue | None:
    """Return the queue of this process's standard error, which is written out at its end.

    None if the process has no standard error, or `sys.stderr` is something else (a test's buffer):
    then nobody can hang, or whoever has put it there answers for it.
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
    """Let the last lines leave, for a bounded time, before a process ends without cleaning up."""
    for queue in _queues.values():
        queue.flush(timeout_s)


def dropped_lines() -> int:
    """Return how many lines nobody has read, since the start of the process."""
    return sum(queue.dropped for queue in _queues.values())


class _LastResort(logging.Handler):
    """What `logging.lastResort` does, without waiting for the reader."""

    def emit(self, record: logging.LogRecord) -> None:
        queue = standard_error()
        if queue is not None:
            queue.put(self.format(record))
        elif sys.stderr is not None:
            sys.stderr.write(f"{self.format(record)}\n")


@contextmanager
def patient_last_resort() -> Iterator[None]:
    """Let the warnings of a program that configures no logging appear as ever, but never wait.

    Nothing that the program configures is touched, before or meanwhile: Python asks the handler of
    last resort when there is no other.
    """
    before = logging.lastResort
    if before is not None:
        logging.lastResort = _LastResort(before.level)
    try:
        yield
    finally:
        logging.lastResort = before


def standard_error_handler() -> logging.Handler:
    """Return a handler for standard error that never waits for its reader."""
    queue = standard_error()
    return logging.StreamHandler() if queue is None else LineHandler(queue)
