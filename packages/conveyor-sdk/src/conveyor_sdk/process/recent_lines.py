"""A bounded buffer of recent log lines, used by service processes and by the sidecar.

Each stage has its own queue, and the largest queue shrinks first, so a stage that logs every record
does not displace the others. Lines are numbered by the clock, which keeps a reader's position valid
when the process restarts.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from itertools import takewhile

from conveyor_sdk.process.redaction import redacted
from conveyor_sdk.wire.logs_pb2 import LogLine

LINES_MAX = 1_000
"""How many lines are retained for one stage."""
BYTES_MAX = 2 * 1024 * 1024
"""The size of all retained lines."""
TEXT_LENGTH_MAX = 8_192
GAP = "earlier lines were dropped: they were logged faster than they were read"

_FORMATTER = logging.Formatter()


def log_line(level: str, logger: str, text: str) -> LogLine:
    """Return a line with the current time, and its text redacted and truncated."""
    valid = redacted(text)[:TEXT_LENGTH_MAX].encode(errors="backslashreplace").decode()
    line = LogLine(level=level, logger=logger, text=valid)
    line.at.FromNanoseconds(time.time_ns())
    return line


def line_of(record: logging.LogRecord) -> LogLine:
    """Convert a log record, including its stack trace."""
    return log_line(record.levelname, record.name, _FORMATTER.format(record))


@dataclass(slots=True)
class _Queue:
    # Serialized, because a parsed line would keep the whole message that it came in alive.
    lines: deque[tuple[int, bytes]] = field(default_factory=deque)
    size: int = 0
    last_dropped: int = 0


class RecentLines:
    """The newest lines for each key. Thread-safe."""

    def __init__(self, lines_max: int = LINES_MAX, bytes_max: int = BYTES_MAX) -> None:
        self._last = 0
        self._lines_max = lines_max
        self._bytes_max = bytes_max
        self._size = 0
        self._queues: dict[Hashable, _Queue] = {}
        self._lock = threading.RLock()  # A finalizer or signal handler may log at any time.

    def add(self, key: Hashable, line: LogLine) -> None:
        """Number a line and retain it."""
        with self._lock:
            line.number = self._last = max(self._last + 1, time.time_ns())
            data = line.SerializeToString()
            queue = self._queues.get(key) or self._queues.setdefault(key, _Queue())
            queue.lines.append((line.number, data))
            queue.size += len(data)
            self._size += len(data)
            if len(queue.lines) > self._lines_max:
                self._drop_oldest(key)
            while self._size > self._bytes_max:
                self._drop_oldest(max(self._queues, key=lambda one: self._queues[one].size))

    def after(self, number: int, keys: Iterable[Hashable] | None = None) -> list[LogLine]:
        """Return the lines after `number` in order, for some keys or for all.

        Unless `number` is 0, a warning takes the place of lines that are no longer retained.
        """
        with self._lock:
            wanted = list(self._queues if keys is None else keys)
            queues = [self._queues[key] for key in wanted if key in self._queues]
            copies = [(queue.lines.copy(), queue.last_dropped) for queue in queues]
        found: list[LogLine] = []
        for lines, last_dropped in copies:
            newer = takewhile(lambda one: one[0] > number, reversed(lines))
            found += [LogLine.FromString(data) for _, data in newer]
            if 0 < number < last_dropped:
                gap = LogLine.FromString(lines[0][1])
                gap.MergeFrom(LogLine(number=last_dropped, level="WARNING", text=GAP))
                found.append(gap)
        return sorted(found, key=lambda line: line.number)

    def _drop_oldest(self, key: Hashable) -> None:
        queue = self._queues[key]
        queue.last_dropped, data = queue.lines.popleft()
        queue.size -= len(data)
        self._size -= len(data)
        if not queue.lines:
            del self._queues[key]
