"""Commits positions, with one rate-limited request at a time for all partitions.

A commit with an unknown outcome is retried with the latest positions. Positions only increase, so
it does not matter whether the earlier request was applied. Cut plans only grow, so the same holds
for them. A plan that tables wait for is committed without regard to the rate limit.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import CommitPositions, PositionCommit
from conveyor_sidecar.core.events import PositionsCommitted
from conveyor_sidecar.core.lanes.mark_barrier import TIMEOUT_MS, Barrier
from conveyor_sidecar.core.source.partition import Partition
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.core.timers import Timer

POSITIONS_MAX = 1024
"""The maximum number of positions in one request."""
RANGES_ENOUGH = 4_096
"""A request takes no more positions once their cut plans have this many ranges."""


class Commits:
    """The positions that are waiting to be committed, and the request in flight.

    Args:
        context: The engine's context.
        on_committed: Called for each committed position.
        on_refused: Called for each rejected position, with the newer term.
        send_barrier: Sends a barrier after an instance's commit marks.
    """

    def __init__(
        self,
        context: EngineContext,
        on_committed: Callable[[Partition, PositionCommit], None],
        on_refused: Callable[[Partition, int], None],
        send_barrier: Callable[[InstanceKey, Barrier], None],
    ) -> None:
        self._context = context
        self._on_committed = on_committed
        self._on_refused = on_refused
        self._send_barrier = send_barrier
        self._due: dict[Partition, None] = {}
        self._need_barrier: dict[InstanceKey, list[Partition]] = {}
        self._planning: dict[Partition, None] = {}  # Those whose cut plan may be due.
        self._barriers = 0
        self._request = 0
        self._asked: dict[Partition, PositionCommit] = {}
        self._next_ms = 0
        self._retry_ms = 0
        self._timer: Timer | None = None

    @property
    def empty(self) -> bool:
        """Whether no commit is pending or in flight."""
        waits = self._asked or self._barriers or self._need_barrier
        return not waits and not any(partition.due for partition in self._due)

    def add(self, partition: Partition, *, is_urgent: bool = False) -> None:
        """Schedule a commit, because a partition's low mark or cut plan advanced, or it ended."""
        if partition.pushed:
            partition.committed(partition.commit())  # Push clients retain their own records.
            return
        self._due[partition] = None
        self._check_barrier(partition)
        # A handover or completion waits for this commit, so skip the interval.
        if (partition.draining or partition.read_out) and partition.empty:
            self._hurry(0)
        elif is_urgent:
            self._hurry(self._retry_ms)
        elif partition.cuts is not None and partition.plan_due:
            self._planning[partition] = None
            self._hurry(self._retry_ms)
        self._context.touch(self)

    def settle(self) -> None:
        """Send a commit now, or schedule it."""
        while self._need_barrier:
            self._await_marks(*self._need_barrier.popitem())
        if self._asked or not self._due or self._timer is not None:
            return
        if self._next_ms > self._context.now_ms and not self._context.reads_no_more:
            self._later(self._next_ms)
            return
        due = (partition for partition in self._due if partition.due)
        chosen = list(islice(due, POSITIONS_MAX))
        if len(chosen) < POSITIONS_MAX:
            self._due.clear()
        for partition in chosen:
            self._due.pop(partition, None)
        if not chosen:
            return
        self._request = next(self._context.numbers)
        self._next_ms = self._context.now_ms + self._context.options.commit_interval_ms
        ranges = 0
        for partition in chosen:
            if ranges >= RANGES_ENOUGH:
                self._due[partition] = None
                continue
            commit = self._asked[partition] = partition.commit()
            ranges += len(commit.cut_plan.ranges)
        self._context.emit(CommitPositions(self._request, tuple(self._asked.values())))

    def on_committed(self, event: PositionsCommitted) -> None:
        """Handle the routers' decision."""
        if event.request_id != self._request:
            return
        refused = {refusal.partition: refusal.newer_term for refusal in event.refused}
        asked, self._asked = self._asked, {}
        for partition, commit in asked.items():
            if partition.dropped:
                continue
            if partition.key in refused:
                self._on_refused(partition, refused[partition.key])
                continue
            partition.committed(commit)
            self._on_committed(partition, commit)
            self._check_barrier(partition)
            if partition.due:
                self._due[partition] = None
        if self._planning:
            self._planning = {one: None for one in self._planning if one.due and one.plan_due}
            if self._planning:
                self._hurry(0)
        self._context.touch(self)

    def on_failed(self, request_id: int) -> None:
        """Schedule a retry of a commit with an unknown outcome."""
        if request_id != self._request:
            return
        self._due.update(dict.fromkeys(self._asked))
        self._asked = {}
        self._next_ms = self._context.now_ms + self._context.options.commit_retry_ms
        self._retry_ms = self._next_ms
        if self._timer is not None:
            self._timer.cancel()
        self._later(self._next_ms)

    def _hurry(self, due_ms: int) -> None:
        """Allow the next commit at `due_ms`, if that is earlier than planned."""
        if due_ms < self._next_ms:
            self._next_ms = due_ms
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def _check_barrier(self, partition: Partition) -> None:
        if partition.awaits_marks and partition.is_committed_to_end:
            self._need_barrier.setdefault(partition.instance, []).append(partition)

    def _await_marks(self, instance: InstanceKey, partitions: list[Partition]) -> None:
        """Commit that partitions are finished once their last marks are stored (`mark_barrier`)."""

        def passed() -> None:
            timeout.cancel()
            self._barriers -= bool(partitions)
            while partitions:
                partition = partitions.pop()
                partition.awaits_marks = False
                self.add(partition)

        timeout = self._context.timers.at(self._context.now_ms + TIMEOUT_MS, passed)
        self._barriers += 1
        barrier = Barrier(passed)
        self._send_barrier(instance, barrier)
        barrier.release()

    def _later(self, due_ms: int) -> None:
        self._timer = self._context.timers.at(due_ms, self._time)

    def _time(self) -> None:
        self._timer = None
        self._context.touch(self)
