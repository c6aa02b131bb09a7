"""`LeaderLease`: who leads, for how long, and which token everything he writes must carry.

Rules kept:

* The token rises whenever somebody else leads than before, and a process that was started anew is
  somebody else, though it has the same id.
* No clock is compared with that of another machine. The holder counts the lease's time from before
  he asked for it; whoever wants to follow him counts it from when he first saw the lease, which is
  later, and both leave `clock_error` of it for clocks that run at different speeds.

This module is pure.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

from conveyor_control.core.json_object import I64_MIN, JsonObject
from conveyor_control.errors import UnreadableObject
from conveyor_control.members import NODE_ID_MAX, NodeId

FORMAT = 1
TOKEN_MAX = 2**62
"""Far below the greatest that registers take, so that there is always a next one."""
TTL_MAX_MS = 24 * 3_600_000


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """One lease. Each renewal is a new one, with the next `seq`."""

    seq: int
    token: int
    """The fencing token: who writes shows it, and stores refuse one that is older than another."""
    owner: NodeId
    expires_at_ms: int
    """By the owner's wall clock, for people to read; 0 if he has given the lease back."""
    incarnation: str = ""
    """Which process of that owner it is."""
    ttl_ms: int = 0
    """For how long nobody else may take it; 0 if he has given it back."""

    def is_expired(self, now_ms: int) -> bool:
        """Whether the lease has run out at a time of the owner's clock."""
        return self.expires_at_ms <= now_ms

    def successor(
        self, me: NodeId, incarnation: str, now_ms: int, ttl_ms: int, tokens_above: int = 0
    ) -> LeaderLease:
        """Return what follows if `me` renews the lease, or takes it over."""
        renewed = self.ttl_ms > 0 and (self.owner, self.incarnation) == (me, incarnation)
        token = self.token if renewed else max(self.token, tokens_above) + 1
        return LeaderLease(self.seq + 1, token, me, now_ms + ttl_ms, incarnation, ttl_ms)

    def given_back(self) -> LeaderLease:
        """Return what follows if the owner needs it no longer: anybody may take it at once."""
        return replace(self, seq=self.seq + 1, expires_at_ms=0, ttl_ms=0)

    def to_json(self) -> bytes:
        """Return the lease as it is stored."""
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
        """Read the stored lease with the number `seq`.

        Raises:
            UnreadableObject: it is none, damaged, or of a newer release.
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
    """Whether a lease is `me`'s and has not run out, at a time of this machine's wall clock.

    Who acts on it needs more: `LeaderLeaseManager.is_leader`, which no step of a clock deceives,
    and the token in whatever he writes.
    """
    return lease is not None and lease.owner == me and not lease.is_expired(now_ms)


class LeaseObserver:
    """A candidate's timer for the lease of another process.

    The candidate's own node ID earns no shortcut: a process that has ended cannot be told from a
    second one that runs with the same ID.
    """

    def __init__(self, me: NodeId, clock_error: float) -> None:
        self._me = me
        self._clock_error = clock_error
        self._lease: LeaderLease | None = None
        self._since: float | None = None
        self._last_ttl_ms = 0

    def see(self, lease: LeaderLease | None, now: float) -> None:
        """Note the newest lease; `now` is any time after it was read, in seconds of one clock."""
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
