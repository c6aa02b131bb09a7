"""The shares of a rate limit, as sidecars and the leader exchange them.

A limit divides time into slots, each worth the same number of permits, in a cycle of `SLOTS`. A
share is a set of those slots, stored as a bit mask. Sidecars with disjoint shares therefore stay
within the limit and take turns, however low the rate is and however many of them there are.
"""

from __future__ import annotations

from typing import NamedTuple

SLOTS = 4_096
_STRIDE = 2_531
"""`SLOTS` divided by the golden ratio, which spreads adjacent bits evenly over the cycle."""


def owns(slots: int, number: int) -> bool:
    """Return whether the share `slots` includes the slot with this sequence number."""
    return bool(slots >> (number * _STRIDE % SLOTS) & 1)


class Usage(NamedTuple):
    """A sidecar's report on one limit.

    Attributes:
        limit: The limit's key.
        slots: The share that the sidecar is using.
        demand: The permits per second that it could use.
        is_saturated: Whether records are waiting although it has used all its recent permits.
        pause_ms: The remainder of a pause that one of its services has requested.
    """

    limit: str
    slots: int
    demand: float
    is_saturated: bool = False
    pause_ms: int = 0


class Grant(NamedTuple):
    """The leader's response to a `Usage`, which is valid until the next one.

    Attributes:
        limit: The limit's key.
        slots: The share that the sidecar may use.
        per_second: The rate of the whole limit.
        pause_ms: The remainder of the limit's pause.
    """

    limit: str
    slots: int
    per_second: float
    pause_ms: int = 0
