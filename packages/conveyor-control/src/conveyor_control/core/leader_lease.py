"""The leader lease: its holder, its duration and its fencing token.

Invariants:

- The token increases whenever the holder changes. A restarted process counts as a new holder, even
  though it has the same node ID.
- Clocks of different machines are never compared. The holder counts the lease from before it
  requested it, and a candidate counts from when it first saw the lease, which is later. Both add a
  margin of `clock_error` for clock drift.

This module performs no I/O.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

from conveyor_control.core.json_object import I64_MIN, JsonObject
from conveyor_control.errors import UnreadableObject
from conveyor_control.members import NODE_ID_MAX, NodeId

FORMAT = 1
TOKEN_MAX = 2**62
"""Far below the largest token that registers accept, so there is always a next one."""
TTL_MAX_MS = 24 * 3_600_000


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """A leader lease. Each renewal is a new lease with the next `seq`."""

    seq: int
    token: int
    """The fencing token. Writes carry it, and their targets reject older tokens."""
    owner: NodeId
    expires_at_ms: int
    """The expiry time on the owner's wall clock, for information. 0 if the lease was released."""
    incarnation: str = ""
    """Identifies the owner's process, as distinct from others with the same node ID."""
    ttl_ms: int = 0
    """How long other processes must wait before they take over. 0 if the lease was released."""

    def is_expired(self, now_ms: int) -> bool:
        """Return whether the lease has expired at a time on the owner's wall clock."""
        return self.expires_at_ms <= now_ms

    def successor(
        self, me: NodeId, incarnation: str, now_ms: int, ttl_ms: int, tokens_above: int = 0
    ) -> LeaderLease:
        """Return the next lease if `me` renews this one or takes it over."""
        renewed = self.ttl_ms > 0 and (self.owner, self.incarnation) == (me, incarnation)
        token = self.token if renewed else max(self.token, tokens_above) + 1
        return LeaderLease(self.seq + 1, token, me, now_ms + ttl_ms, incarnation, ttl_ms)

    def given_back(self) -> LeaderLease:
        """Return the next lease if the owner releases this one. It is free immediately."""
        return replace(self, seq=self.seq + 1, expires_at_ms=0, ttl_ms=0)

    def to_json(self) -> bytes:
        """Serialise the lease for storage."""
        fields = {
            "format": FORMAT,
            "seq": self.seq,
            "token": self.token,
            "owner": str(self.owner),
            "expires_at_ms": self.expires_at_ms,
            "incarnation": self.incarnation,
            "ttl_ms": self.ttl_ms,
        }
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def from_json(cls, body: bytes, where: str, seq: int) -> LeaderLease:
        """Parse the stored lease with the number `seq`.

        Raises:
            UnreadableObject: The object is foreign, damaged, or written by a newer release.
        """
        fields = JsonObject(body, where)
        if fields.integer("format") > FORMAT:
            raise UnreadableObject(f"{where}: a newer release wrote it; upgrade this node")
        return cls(
            fields.integer("seq", low=seq, high=seq),
            fields.integer("token", low=1, high=TOKEN_MAX),
            NodeId(fields.integer("owner", low=1, high=NODE_ID_MAX)),
            fields.integer("expires_at_ms", low=I64_MIN),
            fields.text("incarnation"),
            fields.integer("ttl_ms", high=TTL_MAX_MS),
        )


def lease_grants_leadership(lease: LeaderLease | None, me: NodeId, now_ms: int) -> bool:
    """Return whether a lease belongs to `me` and has not expired on the local wall clock.

    This is not enough to act on. Use `LeaderLeaseManager.is_leader`, which is immune to clock
    steps, and pass the fencing token with every write.
    """
    return lease is not None and lease.owner == me and not lease.is_expired(now_ms)


class LeaseObserver:
    """A candidate's timer for the lease of another process.

    A lease with the candidate's own node ID is timed like any other, because a process that has
    exited cannot be distinguished from a second one that is running with the same ID.
    """

    def __init__(self, me: NodeId, clock_error: float) -> None:
        self._me = me
        self._clock_error = clock_error
        self._lease: LeaderLease | None = None
        self._since: float | None = None
        self._last_ttl_ms = 0

    def see(self, lease: LeaderLease | None, now: float) -> None:
        """Record the newest lease. `now` is any monotonic time after it was read, in seconds."""
        if lease != self._lease or self._since is None:
            self._lease, self._since = lease, now
        if lease is not None and lease.ttl_ms:
            self._last_ttl_ms = lease.ttl_ms

    def restart(self, now: float) -> None:
        """Start the timer again, because a lease was written and deleted without being seen."""
        self._since = now

    def free_at(self, missing_ttl_ms: int = 0) -> float:
        """Return when the lease may be taken, unless it changes before.

        If newer leases were deleted, `missing_ttl_ms` is how long their holder may still lead.
        """
        ttl_ms = 0 if self._lease is None else self._lease.ttl_ms
        if missing_ttl_ms:
            ttl_ms = max(missing_ttl_ms, self._last_ttl_ms)
        return (self._since or 0.0) + ttl_ms / 1000 * (1 + self._clock_error)

    def is_renewal_under_my_id(self, lease: LeaderLease) -> bool:
        """Return whether a process with this node's ID renewed the lease that was seen last."""
        last = self._lease
        renewed = last is not None and last.token == lease.token and last.seq < lease.seq
        return renewed and lease.owner == self._me and lease.ttl_ms > 0
