"""Decides which copies of a stage's records go to its shadow, and accounts for all the others.

The queue never applies backpressure. It drops copies beyond its bounds on memory, age and CPU time.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Generic, TypeVar

T = TypeVar("T")

BYTES_MAX = 32 * 1024 * 1024
COPIES_MAX = 1_024
CALLS_MAX = 8
WAIT_MS_MAX = 30_000
BACKOFF_MS = 1_000
"""How long an instance receives no copies after a failed call."""
CPU_SHARE, BUSY_CPU_SHARE = 0.25, 0.02
"""The fraction of a core for copying and comparing: normally, and while the sidecar is busy."""
CPU_BURST_MS = 250


class Result(StrEnum):
    """What became of a record."""

    IDENTICAL = "identical"
    MISMATCHED = "mismatched"
    NOT_SAMPLED = "not_sampled"
    OVERLOADED = "overloaded"
    NO_INSTANCE = "no_instance"
    FAILED = "failed"


@dataclass(slots=True)
class Copy(Generic[T]):
    """The sampled records of one call. `instance` is set when they are sent."""

    content: T
    rows: int
    size: int
    offered_ms: int
    instance: str = ""


class ShadowQueue(Generic[T]):
    """The copies of one stage at one sidecar.

    Attributes:
        share: The fraction of the records to copy.
        counts: The records by result.
        rows: The records that are waiting or in flight.
        size: The bytes that they occupy.
    """

    def __init__(self, share: float) -> None:
        self.share = share
        self.counts: Counter[Result] = Counter(dict.fromkeys(Result, 0))
        self.rows = self.size = 0
        self._waiting: deque[Copy[T]] = deque()
        self._calls: Counter[str] = Counter()
        self._backoff_until: dict[str, int] = {}
        self._owed = 0.0
        self._start = self._turn = 0
        self._cpu_ms, self._refilled_ms = float(CPU_BURST_MS), 0

    @property
    def has_waiting(self) -> bool:
        """Whether any copy has yet to be sent."""
        return bool(self._waiting)

    def sample(self, count: int) -> range:
        """Choose among a call's records in constant time, at a position that rotates."""
        self._owed += count * self.share
        taken = min(count, int(self._owed + 1e-9))
        self._owed -= taken
        first = min(self._start if self._start < count else 0, count - taken)
        self._start = first + taken
        return range(first, first + taken)

    def offer(self, copy: Copy[T]) -> None:
        """Queue a copy, or drop it if the queue is full."""
        if len(self._waiting) >= COPIES_MAX or self.size + copy.size > BYTES_MAX:
            self.counts[Result.OVERLOADED] += copy.rows
            return
        self._waiting.append(copy)
        self.rows += copy.rows
        self.size += copy.size

    def take(self, instances: Mapping[str, int], now_ms: int, *, busy: bool) -> Copy[T] | None:
        """Return the next copy to send, if any. The caller must `finish` or `fail` it.

        Args:
            instances: The concurrency limit of each instance of the shadow.
            now_ms: The current time.
            busy: Whether the sidecar needs most of its core.
        """
        waiting = self._waiting
        while waiting and (not instances or now_ms - waiting[0].offered_ms > WAIT_MS_MAX):
            copy = waiting.popleft()
            self._release(copy, {Result.OVERLOADED if instances else Result.NO_INSTANCE: copy.rows})
        earned_ms = (now_ms - self._refilled_ms) * (BUSY_CPU_SHARE if busy else CPU_SHARE)
        self._cpu_ms, self._refilled_ms = min(CPU_BURST_MS, self._cpu_ms + earned_ms), now_ms
        if not waiting or self._cpu_ms <= 0 or self._calls.total() >= CALLS_MAX:
            return None
        self._backoff_until = {one: at for one, at in self._backoff_until.items() if at > now_ms}
        free = [
            one
            for one, limit in instances.items()
            if self._calls[one] < limit and one not in self._backoff_until
        ]
        if not free:
            return None
        self._turn = (self._turn + 1) % len(free)
        copy = waiting.popleft()
        copy.instance = min(free[self._turn :] + free[: self._turn], key=self._calls.__getitem__)
        self._calls[copy.instance] += 1
        return copy

    def charge(self, cpu_ms: float) -> None:
        """Deduct CPU time from the budget."""
        self._cpu_ms -= cpu_ms

    def finish(self, copy: Copy[T], results: Mapping[Result, int]) -> None:
        """Record the results of a copy that was sent."""
        self._calls -= Counter([copy.instance])
        self._release(copy, results)

    def fail(self, copy: Copy[T], result: Result, now_ms: int) -> None:
        """Drop a copy whose call failed. It is not retried."""
        self._backoff_until[copy.instance] = now_ms + BACKOFF_MS
        self.finish(copy, {result: copy.rows})

    def _release(self, copy: Copy[T], results: Mapping[Result, int]) -> None:
        self.rows -= copy.rows
        self.size -= copy.size
        self.counts.update(results)
