"""The queue of commands for the driver's next iteration.

Commands proposed between two iterations share one frame, one write and one message per peer. Each
costs only a future and a slot in three lists. The queue is bounded in both commands and bytes.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.frames import LENGTH_BYTES
from conveyor_raft.requests.waiters import ResultFuture, fail


class Proposals(NamedTuple):
    """The commands for one frame, in order, with their futures and trace contexts."""

    payloads: list[bytes]
    futures: list[ResultFuture]
    traceparents: list[str | None]


class ProposalQueue:
    """A queue that callers fill and the driver drains, on the same event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting = Proposals([], [], [])
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._waiting.payloads)

    def add(
        self, payload: bytes, traceparent: str | None, config: RaftConfig
    ) -> ResultFuture | None:
        """Queue a command and return its future, or None if the queue is full."""
        payloads, futures, traceparents = self._waiting
        size = self._bytes + len(payload)
        if len(payloads) >= config.max_uncommitted_entries or size > config.max_uncommitted_bytes:
            return None
        future: ResultFuture = asyncio.Future(loop=self._loop)
        payloads.append(payload)
        futures.append(future)
        traceparents.append(traceparent)
        self._bytes = size
        return future

    def extend(self, payloads: Sequence[bytes], config: RaftConfig) -> list[ResultFuture]:
        """Queue the longest prefix of the commands that fits, and return its futures."""
        accepted = self._fitting(payloads, config)
        loop = self._loop
        futures: list[ResultFuture] = [asyncio.Future(loop=loop) for _ in accepted]
        self._waiting.payloads.extend(accepted)
        self._waiting.futures.extend(futures)
        self._waiting.traceparents.extend([None] * len(accepted))
        return futures

    def take_over(self, proposals: Proposals, config: RaftConfig) -> int:
        """Queue commands that already have futures, and return how many fit."""
        accepted = self._fitting(proposals.payloads, config)
        count = len(accepted)
        self._waiting.payloads.extend(accepted)
        self._waiting.futures.extend(proposals.futures[:count])
        self._waiting.traceparents.extend(proposals.traceparents[:count])
        return count

    def _fitting(self, payloads: Sequence[bytes], config: RaftConfig) -> list[bytes]:
        """Return the longest prefix of the commands that fits, and account for its size."""
        accepted = list(payloads[: max(config.max_uncommitted_entries - len(self), 0)])
        size = self._bytes + sum(map(len, accepted))
        while accepted and size > config.max_uncommitted_bytes:
            size -= len(accepted.pop())
        self._bytes = size
        return accepted

    def take(self, frame_bytes: int) -> Iterator[Proposals]:
        """Drain the queue in groups that each fit into one frame."""
        waiting, size = self._waiting, self._bytes
        payloads, futures, traceparents = waiting
        self._waiting, self._bytes = Proposals([], [], []), 0
        if size + len(payloads) * LENGTH_BYTES <= frame_bytes:
            yield waiting
            return
        ends = list(accumulate(map(LENGTH_BYTES.__add__, map(len, payloads))))
        start = before = 0
        while start < len(payloads):
            full = bisect_right(ends, before + frame_bytes + LENGTH_BYTES, start)
            piece = slice(start, max(full, start + 1))
            yield Proposals(payloads[piece], futures[piece], traceparents[piece])
            start, before = piece.stop, ends[piece.stop - 1]

    def fail(self, error: Exception) -> None:
        """Drain the queue and fail all its futures."""
        fail(self._waiting.futures, error)
        self._waiting, self._bytes = Proposals([], [], []), 0
