"""Tracks pending proposals, so that each token completes exactly once.

When a leader steps down, its committed proposals still complete as `Applied`, because they will be
applied here. The others complete as `Unknown` immediately, because there is no bound on how long it
takes to learn whether a later leader keeps them. Entries can only be truncated after leadership is
lost, when no uncommitted proposal is pending, so an index never refers to the wrong proposal.
"""

from __future__ import annotations

from collections import deque

from conveyor_raft.core.types import Applied, LogIndex, Outcome, Proposed, Unknown


class Proposals:
    """The pending tokens in log order. `finished` collects their outcomes."""

    __slots__ = ("_open", "finished")

    def __init__(self) -> None:
        """Start with no pending proposals."""
        self._open: deque[tuple[int, Proposed]] = deque()
        self.finished: list[tuple[int, Outcome]] = []

    def __len__(self) -> int:
        return len(self._open)

    def add(self, token: int, proposed: Proposed) -> None:
        """Track entries that were just appended."""
        self._open.append((token, proposed))

    def applied(self, index: LogIndex) -> None:
        """Complete the proposals that were applied here, up to `index`."""
        waiting = self._open
        while waiting and waiting[0][1].last_index <= index:
            token, proposed = waiting.popleft()
            self.finished.append((token, Applied(proposed.first_index, proposed.last_index)))

    def skipped(self, index: LogIndex) -> None:
        """Fail the proposals up to `index`, whose results were lost to a snapshot."""
        waiting = self._open
        while waiting and waiting[0][1].first_index <= index:
            self._give_up(*waiting.popleft(), "a snapshot replaced the entries")

    def abandon(self, committed: LogIndex, reason: str) -> None:
        """Complete the proposals after `committed` as unknown."""
        waiting = self._open
        while waiting and waiting[-1][1].last_index > committed:
            self._give_up(*waiting.pop(), reason)

    def _give_up(self, token: int, proposed: Proposed, reason: str) -> None:
        first, last, term = proposed
        self.finished.append((token, Unknown(first, last, term, reason)))
