"""The commands that wait for the next turn of the driver, and who waits for them.

What for: what is proposed between two turns shares a frame, a write and a message for each peer. A
command costs its future and a place in three lists here, many at once cost little more than one.

Rule kept: the queue is bounded in commands and bytes; beyond that a command finds no room.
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
    """Commands for one frame, in order; each with its future and perhaps its trace."""

    payloads: list[bytes]
    futures: list[ResultFuture]
    traceparents: list[str | None]


class ProposalQueue:
    """Filled by callers, emptied by the driver, all on one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting = Proposals([], [], [])
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._waiting.payloads)

    def add(
        self, payload: bytes, traceparent: str | None, config: RaftConfig
    ) -> ResultFuture | None:
        """Queue a command and return its future; None: there is no room."""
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
        """Queue commands; return the futures of those, from the first on, that found room."""
        accepted = self._fitting(payloads, config)
        loop = self._loop
        futures: list[ResultFuture] = [asyncio.Future(loop=loop) for _ in accepted]
        self._waiting.payloads.extend(accepted)
        self._waiting.futures.extend(futures)
        self._waiting.traceparents.extend([None] * len(accepted))
        return futures

    def take_over(self, proposals: Proposals, config: RaftConfig) -> int:
        """Queue commands that have futures; return how many, from the first on, found room."""
        accepted = self._fitting(proposals.payloads, config)
        count = len(accepted)
        self._waiting.payloads.extend(accepted)
        self._waiting.futures.extend(proposals.futures[:count])
        self._waiting.traceparents.extend(proposals.traceparents[:count])
        return count

    def _fitting(self, payloads: Sequence[bytes], config: RaftConfig) -> list[bytes]:
        """Return the commands, from the first on, for which there is room, and count them in."""
        accepted = list(payloads[: max(config.max_uncommitted_entries - len(self), 0)])
        size = self._bytes + sum(map(len, accepted))
        while accepted and size > config.max_uncommitted_bytes:
            size -= len(accepted.pop())
        self._bytes = size
        return accepted

    def take(self, frame_bytes: int) -> Iterator[Proposals]:
        """Empty the queue, in pieces that fill one frame each."""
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
        """Empty the queue, and tell everybody who waits."""
        fail(self._waiting.futures, error)
        self._waiting, self._bytes = Proposals([], [], []), 0
