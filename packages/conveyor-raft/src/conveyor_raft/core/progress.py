"""The leader's replication state for one follower.

There are three states, as in etcd's `tracker`:

* `Probe`: the point where the logs match is unknown, so one message is sent at a time.
* `Replicate`: the logs match up to `match`, and entries are pipelined within a window of messages
  and bytes.
* `Snapshot`: the follower needs compacted entries, and a snapshot is being sent.

`match` only grows, and only by entries that the follower has verified and stored. `match < next`
always holds. A rejection for a position that is already matched is stale and is ignored.
"""

from __future__ import annotations

from collections import deque

from conveyor_raft.core.messages import AppendConflict
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.types import Incarnation, LogIndex
from conveyor_raft.errors import InvariantViolation


class Probe:
    """The probing state. `waiting` is true from a probe until the next reply of any kind."""

    __slots__ = ("waiting",)

    def __init__(self, *, waiting: bool = False) -> None:
        """Start probing."""
        self.waiting = waiting


class Replicate:
    """The pipelining state, with the last index and size of each message in flight.

    `sent_ms` is the time at which the last message was sent.
    """

    __slots__ = ("inflight_bytes", "sent_ms", "window")

    def __init__(self) -> None:
        """Start with an empty window."""
        self.window: deque[tuple[LogIndex, int]] = deque()
        self.inflight_bytes = 0
        self.sent_ms = 0

    def add(self, last_index: LogIndex, size: int, now_ms: int = 0) -> None:
        """Record a sent message with entries up to `last_index`."""
        self.window.append((last_index, size))
        self.inflight_bytes += size
        self.sent_ms = now_ms

    def free(self, match: LogIndex) -> None:
        """Remove the messages up to `match` from the window."""
        window = self.window
        while window and window[0][0] <= match:
            self.inflight_bytes -= window.popleft()[1]

    def full(self, options: CoreOptions) -> bool:
        """Return whether the window is full."""
        return (
            len(self.window) >= options.max_inflight_messages
            or self.inflight_bytes >= options.max_inflight_bytes
        )


class Snapshot:
    """The state in which a snapshot of the log up to `index` is being sent."""

    __slots__ = ("index",)

    def __init__(self, index: LogIndex) -> None:
        """Start waiting for the snapshot."""
        self.index = index


class Progress:
    """One follower's progress in the replication session `session`.

    `incarnation` is the follower's, and is empty before its first reply. If it was sent a snapshot
    that ends at `held_index`, the later entries are retained until `held_until_ms`.
    """

    __slots__ = (
        "answers",
        "held_index",
        "held_until_ms",
        "incarnation",
        "match",
        "next",
        "session",
        "state",
    )

    def __init__(self, session: int, next_index: LogIndex) -> None:
        """Start probing at `next_index`."""
        self.session = session
        self.answers = 0
        self.incarnation = Incarnation(b"")
        self.match = LogIndex(0)
        self.held_index = LogIndex(0)
        self.held_until_ms = 0
        self.next = next_index
        self.state: Probe | Replicate | Snapshot = Probe()

    def acknowledge(self, match: LogIndex) -> bool:
        """Record an acknowledgement up to `match`, and return whether it is new.

        The first one ends probing. One that reaches the snapshot's index ends the snapshot state.
        """
        news = match > self.match
        if news:
            self.match = match
            self.next = LogIndex(max(self.next, match + 1))
        state = self.state
        if isinstance(state, Replicate):
            state.free(match)
        elif isinstance(state, Probe) or self.match >= state.index:
            self.state = Replicate()
            self.next = LogIndex(self.match + 1)
        return news

    def backtrack(self, conflict: AppendConflict, last_of_term: LogIndex | None) -> bool:
        """Move `next` back after a conflict, and return False if the conflict is stale.

        `last_of_term` is the leader's last entry in the conflicting term, up to which the logs may
        still match. If it is None, no entry of that term matches.
        """
        if conflict.prev_index <= self.match or isinstance(self.state, Snapshot):
            return False
        expected = self.next - 1
        if conflict.prev_index > expected or (
            isinstance(self.state, Probe) and conflict.prev_index != expected
        ):
            return False
        candidate = conflict.conflict_index
        if last_of_term is not None:
            candidate = max(candidate, LogIndex(last_of_term + 1))
        self.next = LogIndex(max(self.match + 1, min(candidate, conflict.prev_index)))
        self.state = Probe()
        return True

    def search(self, next_index: LogIndex, *, waiting: bool) -> None:
        """Return to probing at `next_index`."""
        self.next = LogIndex(max(self.match + 1, next_index))
        self.state = Probe(waiting=waiting)

    def check(self, last_index: LogIndex) -> None:
        """Raise if the progress is inconsistent with itself or the leader's log."""
        if not self.match < self.next <= last_index + 1:
            raise InvariantViolation(
                f"progress has match {self.match}, next {self.next} in a log up to {last_index}"
            )
