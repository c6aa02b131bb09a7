"""The leader's side of proposal forwarding. It reads no clock and performs no I/O.

Each batch is decided once: a duplicate gets the same reply, even if that was a refusal, and a batch
older than its stream's latest is ignored. The decisions can stay in memory, because a batch is
valid in one term only and a restarted node never leads the same term again. For that reason a node
that is not the leader never replies: it cannot know that it did not append the batch.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Forward, ForwardReply
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import LogIndex, NodeId, Proposed, Term

FORWARDED = 0
"""The core's token for forwarded commands, which have no future on this node."""

_STREAMS_MAX = 4096
"""A duplicate is recognized unless followers restart this many times while it is in transit."""


class ForwardReceiver:
    """Appends forwarded commands to a leader's log."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._term = Term(0)
        self._replies: dict[tuple[NodeId, int], ForwardReply] = {}
        self.awaited: dict[NodeId, tuple[int, int]] = {}
        """For each follower, the first and last index whose commit its callers wait for."""

    def on_request(
        self, sender: NodeId, request: Forward, *, wall_ms: int, limit: int, writable: bool
    ) -> ForwardReply | None:
        """Decide a batch of the current term. `limit` is the size of the largest valid command."""
        core, key, payloads = self._core, (sender, request.stream), request.payloads
        if sender not in core.progress or not payloads:
            return None
        if self._term != core.term:
            self._term, self._replies, self.awaited = core.term, {}, {}
        latest = self._replies.get(key)
        if latest is not None and request.number <= latest.number:
            return latest if request.number == latest.number else None
        first = LogIndex(0)
        if writable and max(map(len, payloads)) <= limit:
            proposed = core.propose(payloads, wall_ms=wall_ms, token=FORWARDED)
            if isinstance(proposed, Proposed):
                first = proposed.first_index
                oldest, _ = self.awaited.get(sender, (first, first))
                self.awaited[sender] = oldest, proposed.last_index
        self._replies.pop(key, None)
        if len(self._replies) >= _STREAMS_MAX:
            del self._replies[next(iter(self._replies))]
        reply = self._replies[key] = ForwardReply(request.stream, request.number, first, limit)
        return reply

    def announce_commits(self) -> None:
        """Send a heartbeat now if a follower would otherwise wait for the next one to apply."""
        core, due = self._core, False
        for peer, (first, last) in list(self.awaited.items()):
            progress = core.progress.get(peer)
            known = last if progress is None else min(progress.match, core.commit_index)
            due |= known >= first
            if known >= last:
                del self.awaited[peer]
            elif known >= first:
                self.awaited[peer] = known + 1, last
        if due:
            core.announce_commit()
