"""Leadership transfer (Ongaro's thesis, §3.10).

The leader stops accepting proposals and reads, brings the target's log up to date, and then sends
it `TimeoutNow`. The target skips the pre-vote, and voters ignore leader stickiness because the
leader requested the election. If the target has not won after one election timeout, the leader
resumes.

Invariants:

* `TimeoutNow` is sent only once the target has durably stored all of the leader's entries, so it
  can win. Nothing is appended until the attempt ends.
* The request is bound to the leader's term, and the exemption from pre-vote and stickiness to the
  next term only.
* The lease is dropped first. After `TimeoutNow` there is no lease for the rest of the term, because
  the message may arrive late.
* The caller always gets an outcome.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_raft.core.messages import TimeoutNow
from conveyor_raft.core.progress import Progress
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import NodeId, NotTransferred, TransferOutcome, Transferred


def choose_target(
    replica: Replica, progress: Mapping[NodeId, Progress], wish: NodeId | None
) -> NodeId | None:
    """Return the requested voter, or else the most up-to-date one. None if there is none."""
    voters = [node for node in replica.voters if node in progress]
    if wish is not None:
        return wish if wish in voters else None
    return max(voters, key=lambda node: progress[node].match, default=None)


class Transfer:
    """One transfer attempt, which outlives the leadership until its outcome is known.

    At `deadline_ms`, a node that is still the leader resumes. At `end_ms`, the caller is told that
    no leader is known.
    """

    __slots__ = ("_ask_again_ms", "asked", "deadline_ms", "end_ms", "target", "term", "token")

    def __init__(self, replica: Replica, target: NodeId, token: int | None) -> None:
        """Start an attempt. Without a token, no caller is waiting for the outcome."""
        timeout_ms = replica.options.election_timeout_max_ms
        self.target = target
        self.token = token
        self.term = replica.term
        self.asked = False
        self.deadline_ms = replica.now_ms + timeout_ms
        self.end_ms = self.deadline_ms + timeout_ms
        self._ask_again_ms = replica.now_ms
        replica.counters["transfers"] += 1

    def advance(self, replica: Replica, progress: Mapping[NodeId, Progress]) -> None:
        """Send `TimeoutNow` once the target is up to date, and retransmit it periodically."""
        target = progress.get(self.target)
        if (
            target is not None
            and target.match == replica.log.last_index
            and replica.now_ms >= self._ask_again_ms
        ):
            self.asked = True
            self._ask_again_ms = replica.now_ms + replica.options.heartbeat_interval_ms
            replica.send(self.target, TimeoutNow())

    def outcome(
        self, replica: Replica, leader_id: NodeId | None, *, leads: bool
    ) -> TransferOutcome | None:
        """Return the outcome, or None while the attempt is in progress."""
        if replica.term > self.term and leader_id is not None:
            if leader_id == self.target:
                return Transferred(leader_id, replica.term)
            return NotTransferred(f"node {leader_id} was elected instead of node {self.target}")
        if leads and replica.now_ms >= self.deadline_ms:
            return NotTransferred(
                f"node {self.target} did not take over within an election timeout; node "
                f"{leader_id} remains the leader"
            )
        if replica.now_ms >= self.end_ms:
            return NotTransferred("no leader is known after the attempt")
        return None
