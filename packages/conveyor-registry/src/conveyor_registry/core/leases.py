"""Lease rules: turn the time since the last heartbeat into decisions.

For services and sidecars (a group member is simply evicted after one lease):

- After one lease period without a heartbeat, it is unhealthy.
- After two more periods, it is removed.
- A heartbeat after the lease has expired makes it healthy again (see `reported_health`).

A new leader has seen no heartbeats, so it grants every lease in full. A record that is already
unhealthy has used its first period and has two left.

The mass expiry guard: if more than 30% of the sidecars, and at least five, fall silent within one
lease period, the routers are more likely to be the ones cut off (compare Eureka's self-preservation
and Envoy's panic threshold). No expiry is recorded for them until a quorum has confirmed the leader
and another lease period has passed, or an operator releases the guard.

Heartbeats are spread over their interval, so the leases of sidecars that fail together expire one
after another. When the first expires, the others are overdue and already count towards the guard.
There are at least two heartbeats per lease, so half a lease of silence means that one was missed.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

LEASES_UNTIL_REMOVED = 3
GUARD_SHARE = 0.3
GUARD_COUNT_MIN = 5
OVERDUE_SHARE = 0.5
"""The fraction of a lease after which a heartbeat is overdue."""
SILENCE_PREFIX = "not heard of for "
"""Identifies an expired lease in stored health reasons, so it must not change."""


@dataclass(frozen=True, slots=True)
class Lease:
    """The state of one lease at a point in time."""

    id: str
    lease_ms: int
    silent_ms: int
    spoke: bool
    """Whether the current leader has received a heartbeat."""
    unhealthy: bool
    """Whether the replicated record is unhealthy."""


@dataclass(frozen=True, slots=True)
class LeaseDecision:
    """The change to record for one lease."""

    id: str
    step: str
    """`unhealthy`, `healthy` or `removed`."""
    reason: str


UNHEALTHY = "unhealthy"
HEALTHY = "healthy"
REMOVED = "removed"


def judge(lease: Lease) -> LeaseDecision | None:
    """Return the change that a lease's state calls for, or None."""
    if lease.silent_ms >= LEASES_UNTIL_REMOVED * lease.lease_ms:
        return LeaseDecision(lease.id, REMOVED, silence(lease))
    if lease.silent_ms >= lease.lease_ms:
        return None if lease.unhealthy else LeaseDecision(lease.id, UNHEALTHY, silence(lease))
    if lease.unhealthy and lease.spoke:
        return LeaseDecision(lease.id, HEALTHY, "heartbeats have resumed")
    return None


def silence(lease: Lease) -> str:
    """Return the reason that is recorded for an expired lease."""
    return (
        f"{SILENCE_PREFIX}{lease.silent_ms / 1_000:.1f} s,"
        f" so its lease of {lease.lease_ms / 1_000:.1f} s has expired"
    )


def suspects(leases: Collection[Lease]) -> list[Lease]:
    """Return the leases that expired within the last lease period."""
    return [one for one in leases if one.lease_ms <= one.silent_ms < 2 * one.lease_ms]


def overdue(leases: Collection[Lease]) -> list[Lease]:
    """Return the unexpired leases that have missed a heartbeat."""
    return [one for one in leases if OVERDUE_SHARE * one.lease_ms < one.silent_ms < one.lease_ms]


def is_mass_expiry(silent: int, total: int) -> bool:
    """Return whether so many sidecars fell silent that the routers may be at fault."""
    return silent >= GUARD_COUNT_MIN and silent > GUARD_SHARE * total
