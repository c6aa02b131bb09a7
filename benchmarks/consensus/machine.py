"""Calibrate the machine: the speed of Python, and the duration of a disk flush.

These two figures make results from different machines comparable. They are taken as CPU time and as
a median, so other programs have little effect on them.
"""

from __future__ import annotations

import os
import statistics
import struct
import tempfile
import time
from collections import deque
from typing import Any

from consensus.rows import row

ROUNDS = 20_000
REPEATS = 15
FLUSHES = 200
BLOCK = b"\xa5" * 4096


class _Item:
    """A small object for the calibration loop."""

    __slots__ = ("number", "payload")

    def __init__(self, number: int, payload: bytes) -> None:
        self.number = number
        self.payload = payload

    def size(self) -> int:
        return len(self.payload) + 4


def python_us() -> float:
    """Return the CPU time, in µs, of one iteration of a fixed Python loop.

    The loop resembles consensus code: small objects, calls, queues and byte packing. The best of
    several repeats is used, because interference can only slow it down.
    """
    pack = struct.Struct("<IQ").pack
    best = float("inf")
    for _ in range(REPEATS):
        queue: deque[_Item] = deque()
        seen: dict[int, bytes] = {}
        size = 0
        begin = time.thread_time()
        for number in range(ROUNDS):
            queue.append(_Item(number, pack(number & 0xFFFF, number)))
            if number & 7 == 7:
                while queue:
                    item = queue.popleft()
                    size += item.size()
                    seen[item.number & 0xFF] = item.payload
        best = min(best, time.thread_time() - begin)
        assert size == ROUNDS * 16
    return best / ROUNDS * 1e6


def flushes_ms(count: int = FLUSHES) -> list[float]:
    """Return the duration in ms of each one-block flush on the disk that the nodes use."""
    flush = getattr(os, "fdatasync", os.fsync)
    found = []
    with tempfile.TemporaryFile() as file:
        for number in range(count):
            os.pwrite(file.fileno(), BLOCK, number % 64 * len(BLOCK))
            begin = time.perf_counter()
            flush(file.fileno())
            found.append((time.perf_counter() - begin) * 1000)
    return found


def run() -> tuple[list[dict[str, Any]], float, float]:
    """Return the result rows, the Python loop's time in µs and the median flush in ms."""
    python, flushes = python_us(), flushes_ms()
    rows = [
        row("this machine", "a fixed round of Python", "µs", [python]),
        row("this machine", "flush of 4 KiB", "ms", flushes),
    ]
    return rows, python, statistics.median(flushes)
