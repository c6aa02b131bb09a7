"""The futures of proposals, from the append to the result.

A future receives the result of exactly its own entry, identified by index and term, or an error.
The future for index 9 in term 2 must never get the result of index 9 in term 3 (Raft §8; LogCabin
#7). A batch of proposals is one object, so the future is the only allocation per entry.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.types import Outcome, Proposed, Unknown
from conveyor_raft.errors import UnknownOutcome

R = TypeVar("R")

ResultFuture = asyncio.Future[Any]


class _Batch(NamedTuple):
    proposed: Proposed
    futures: Sequence[ResultFuture]


class Waiters:
    """The pending proposals of this node, in log order."""

    def __init__(self) -> None:
        self._by_token: dict[int, _Batch] = {}
        self._in_order: deque[_Batch] = deque()
        self.forwarded: Mapping[int, Sequence[ResultFuture]] = {}
        """The futures of forwarded commands being applied, by their frame's first index."""

    def __len__(self) -> int:
        return sum(len(batch.futures) for batch in self._by_token.values())

    def add(self, token: int, proposed: Proposed, futures: Sequence[ResultFuture]) -> None:
        """Register a batch that the core has appended, with one future per entry."""
        batch = self._by_token[token] = _Batch(proposed, futures)
        self._in_order.append(batch)

    def futures_for(self, frame: Frame) -> Sequence[ResultFuture] | None:
        """Return the futures for a frame's entries, or None if they were not proposed here."""
        if frame.first_index in self.forwarded:
            return self.forwarded[frame.first_index]
        in_order = self._in_order
        while in_order and (
            in_order[0].proposed.last_index < frame.first_index
            or in_order[0].proposed.term < frame.term  # A later leader truncated it.
        ):
            in_order.popleft()
        if not in_order:
            return None
        proposed, futures = in_order[0]
        if proposed.term != frame.term or proposed.first_index > frame.first_index:
            return None
        start = frame.first_index - proposed.first_index
        return futures[start : start + frame.count]

    def finish(self, token: int, outcome: Outcome) -> None:
        """Remove a batch, and fail its remaining futures if the outcome is unknown."""
        batch = self._by_token.pop(token)
        if isinstance(outcome, Unknown):
            error = UnknownOutcome(outcome.reason, outcome.first_index, outcome.term)
            fail(batch.futures, error)

    def fail_all(self, reason: str) -> None:
        """Fail all batches with `UnknownOutcome`."""
        for batch in self._by_token.values():
            proposed = batch.proposed
            fail(batch.futures, UnknownOutcome(reason, proposed.first_index, proposed.term))
        for futures in self.forwarded.values():
            fail(futures, UnknownOutcome(reason))
        self._by_token.clear()
        self._in_order.clear()


class Deadlines:
    """Applies one common timeout to many futures, using a single timer.

    A timer per future would cost more than the rest of a proposal. Futures added in the same
    iteration of the event loop share a deadline. They also complete at nearly the same time, so few
    completed futures are retained.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        """The timeout. A change applies only to futures that are added later."""
        self._fresh: list[ResultFuture] = []
        self._queue: deque[tuple[float, list[ResultFuture]]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def watch(self, future: ResultFuture) -> None:
        """Fail the future with `UnknownOutcome` if it is not done in time."""
        if not self._fresh:
            future.get_loop().call_soon(self._date)
        self._fresh.append(future)

    def cancel(self) -> None:
        """Stop the timer and forget all futures."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._queue.clear()
        self._fresh = []

    def _date(self) -> None:
        """Assign a deadline to the futures added in this iteration."""
        fresh, self._fresh = self._fresh, []
        queue = self._queue
        while queue and _done(queue[0][1]):
            queue.popleft()
        if fresh:
            loop = fresh[0].get_loop()
            queue.append((loop.time() + self.seconds, fresh))
            if self._timer is None:
                self._timer = loop.call_later(self.seconds, self._expire)

    def _expire(self) -> None:
        queue = self._queue
        self._timer = None
        while queue:
            deadline, futures = queue[0]
            if not _done(futures):
                loop = futures[0].get_loop()
                if deadline > loop.time():
                    self._timer = loop.call_at(deadline, self._expire)
                    return
                fail(futures, UnknownOutcome(f"no response within {self.seconds:g} s"))
            queue.popleft()


def _done(futures: Sequence[ResultFuture]) -> bool:
    """Return whether all futures are done. The last one usually completes last."""
    return futures[-1].done() and all(future.done() for future in futures)


def fail(futures: Sequence[ResultFuture], error: Exception) -> None:
    """Fail every future that is still pending."""
    for future in futures:
        if not future.done():
            future.set_exception(error)


async def within(seconds: float, future: asyncio.Future[R]) -> R:
    """Await a future, and raise `UnknownOutcome` if it times out."""
    try:
        async with asyncio.timeout(seconds):
            return await future
    except TimeoutError:
        raise UnknownOutcome(f"no response within {seconds:g} s") from None
