"""What an open circuit breaker does with the records that wait at its instance."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace

from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.stage.key_order_queue import KeyOrderQueue


def is_untried(tracked: TrackedFrame) -> bool:
    """Return whether no instance has failed or returned these records."""
    return tracked.attempt == tracked.frame.attempt == 1 and not tracked.is_held


class WaitingRecords:
    """A view of two queues of `held_records.HeldRecords`.

    Args:
        queue: The records that wait for their first call here, or for their key.
        retries: The records whose retry is due. The next call takes from its head.
        give_back: Returns dequeued records to their producer with a reason, if that is possible.
    """

    def __init__(
        self,
        queue: KeyOrderQueue,
        retries: deque[TrackedFrame],
        give_back: Callable[[TrackedFrame, str], bool],
    ) -> None:
        self._queue = queue
        self._retries = retries
        self._give_back = give_back
        self._chosen: tuple[int, TrackedFrame] | None = None

    def __iter__(self) -> Iterator[TrackedFrame]:
        return iter([*self._retries, *self._queue.tracked_frames])

    @property
    def rows(self) -> int:
        """The number of waiting rows."""
        return sum([tracked.frame.rows for tracked in self])

    def choose_probe(self, number: int, *, newest: bool) -> bool:
        """Put a probe at the head of the retries. Return False if no record is ready.

        The newest record is the most likely to lie beyond a run of bad ones.
        """
        if self._retries and self._chosen == (number, self._retries[0]):
            return True  # Its call is waiting, for example for a rate limit.
        if (newest or not self._retries) and (probe := self._queue.take_newest()) is not None:
            self._retries.appendleft(probe)
        else:
            self._retries.rotate(-1)
        self._chosen = (number, self._retries[0]) if self._retries else None
        return bool(self._retries)

    def return_retries(self, reason: str) -> None:
        """Offer the failed records to the stage's other instances."""
        for _ in range(len(self._retries)):
            tracked = self._retries.popleft()
            if not self._return(tracked, reason):
                self._retries.append(tracked)

    def return_queued(self, reason: str) -> None:
        """Offer the queued records too. Ordered ones have left in the recall of a failed one."""
        self._queue.remove_unordered(lambda tracked: self._return(tracked, reason))

    def restore_attempts(self) -> None:
        """Give the records all their attempts again, because their failures were the service's."""
        for tracked in self:
            if tracked.suspicion is None:
                tracked.attempt, tracked.is_held = 1, False
                tracked.frame = replace(tracked.frame, attempt=1)

    def _return(self, tracked: TrackedFrame, reason: str) -> bool:
        before = tracked.attempt, tracked.refusals
        # A first attempt would look like new input to the next instance.
        tracked.attempt, tracked.refusals = max(2, tracked.attempt), 0
        if self._give_back(tracked, reason):
            return True
        tracked.attempt, tracked.refusals = before
        return False
