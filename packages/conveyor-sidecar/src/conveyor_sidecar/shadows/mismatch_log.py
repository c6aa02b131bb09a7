"""Retains a comparison's latest mismatches in memory."""

from __future__ import annotations

from collections import deque

from conveyor_grpc.wire import shadows_pb2 as wire

BYTES_MAX = 32 * 1024 * 1024
MISMATCHES_MAX = 50_000
MISMATCH_BYTES_MAX = 12 * 1024 * 1024
"""A larger mismatch would not fit in a response, and is only counted."""
PAGE_BYTES, PAGE_MISMATCHES = 1024 * 1024, 1_000


class MismatchLog:
    """Numbers mismatches from 1, and discards the oldest when it is full."""

    def __init__(self) -> None:
        self.latest = 0
        self._kept: deque[tuple[int, bytes]] = deque()
        self._size = 0

    def add(self, data: bytes) -> None:
        """Append a serialized mismatch."""
        self.latest += 1
        if len(data) <= MISMATCH_BYTES_MAX:
            self._kept.append((self.latest, data))
            self._size += len(data)
        while self._size > BYTES_MAX or len(self._kept) > MISMATCHES_MAX:
            self._size -= len(self._kept.popleft()[1])

    def page(self, after: int) -> list[wire.Mismatch]:
        """Return the oldest retained mismatches with a higher number."""
        found: list[wire.Mismatch] = []
        size = 0
        for number, data in self._kept:
            if number > after:
                found.append(wire.Mismatch.FromString(data))
                found[-1].number = number
                size += len(data)
                if size >= PAGE_BYTES or len(found) >= PAGE_MISMATCHES:
                    break
        return found
