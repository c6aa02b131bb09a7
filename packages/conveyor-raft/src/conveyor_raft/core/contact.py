"""The leader's record of contact with its peers, for check-quorum, reads and leases.

Invariants:

* A leader steps down if it has not heard from a quorum for the maximum election timeout (Ongaro's
  thesis, §6.2).
* Replies are tracked per peer, never counted per message. A heartbeat reply proves that its sender
  followed this leader after the heartbeat was sent.
* The lease (§6.4.1) starts when a heartbeat that a quorum acknowledged was sent, not when the
  replies arrived. It lasts for the minimum election timeout, reduced by the allowed clock drift. A
  configuration change or a leadership transfer ends it at once and invalidates all outstanding
  heartbeats.
* A restarted node does not know which leader relies on it, so it denies all votes for as long as a
  lease could still run (`Replica`).
"""

from __future__ import annotations

from collections import deque

from conveyor_raft.core.quorum import joint_quorum_index
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import NodeId


class Contact:
    """The contact state of one leader in one term. `beat` numbers its heartbeat rounds."""

    __slots__ = (
        "_answered",
        "_forgone",
        "_heard_ms",
        "_lease_until_ms",
        "_sent",
        "_since_ms",
        "beat",
    )

    def __init__(self, replica: Replica) -> None:
        """Start as if every peer had just been heard from."""
        self.beat = 0
        self._since_ms = replica.now_ms
        self._heard_ms: dict[NodeId, int] = {}
        self._answered: dict[NodeId, int] = {}
        self._sent: deque[tuple[int, int]] = deque()  # (beat, send time), for the lease.
        self._lease_until_ms = replica.now_ms
        self._forgone = not replica.options.lease_reads

    def heard(self, peer: NodeId, now_ms: int) -> None:
        """Record a reply from a peer in this term."""
        self._heard_ms[peer] = now_ms

    def is_alive(self, replica: Replica, peer: NodeId) -> bool:
        """Return whether a peer has replied within the maximum election timeout."""
        since_ms = replica.now_ms - replica.options.election_timeout_max_ms
        return self._heard_ms.get(peer, since_ms - 1) >= since_ms

    def reach_until_ms(self, replica: Replica) -> int:
        """Return the time at which the last contact with a quorum expires."""
        return self.reached_ms(replica) + replica.options.election_timeout_max_ms

    def in_reach(self, replica: Replica) -> bool:
        """Return whether a quorum has replied within the maximum election timeout."""
        return replica.now_ms <= self.reach_until_ms(replica)

    def reached_ms(self, replica: Replica) -> int:
        """Return the latest time since which a quorum, including this node, was heard."""
        own, since_ms = replica.identity.node_id, self._since_ms
        heard = {
            voter: replica.now_ms if voter == own else self._heard_ms.get(voter, since_ms)
            for voter in replica.voters
        }
        return joint_quorum_index(replica.halves, heard)

    def next_beat(self, replica: Replica) -> int:
        """Return the number for a heartbeat round that is sent now."""
        self.beat += 1
        if not self._forgone:
            sent, now_ms = self._sent, replica.now_ms
            while sent and sent[0][1] <= now_ms - replica.options.election_timeout_min_ms:
                sent.popleft()
            sent.append((self.beat, now_ms))
        return self.beat

    def answered(self, replica: Replica, peer: NodeId, beat: int) -> None:
        """Record a heartbeat reply. Replies from a quorum renew the lease."""
        if beat > self.beat:
            replica.counters["malformed"] += 1
        elif beat > self._answered.get(peer, 0):
            self._answered[peer] = beat
            self._renew(replica)

    def confirmed(self, replica: Replica) -> int:
        """Return the latest round that a quorum, including this node, has acknowledged."""
        own = replica.identity.node_id
        answered = {
            voter: self.beat if voter == own else self._answered.get(voter, 0)
            for voter in replica.voters
        }
        return joint_quorum_index(replica.halves, answered)

    def has_lease(self, replica: Replica, now_ms: int) -> bool:
        """Return whether no other node can be leader now, given bounded clock drift."""
        if self._sent and replica.voters == (replica.identity.node_id,):
            self._renew(replica)
        return now_ms < self._lease_until_ms

    def void_lease(self, *, for_good: bool = False) -> None:
        """End the lease until a later heartbeat renews it, or `for_good` in this term."""
        self._sent.clear()
        self._lease_until_ms = self._since_ms
        self._forgone |= for_good

    def _renew(self, replica: Replica) -> None:
        confirmed = self.confirmed(replica) if self._sent else 0
        options = replica.options
        while self._sent and self._sent[0][0] <= confirmed:
            length_ms = options.election_timeout_min_ms * (1_000_000 - options.lease_drift_ppm)
            self._lease_until_ms = self._sent.popleft()[1] + length_ms // 1_000_000
