"""The state of an open circuit breaker."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

_PROBED_MAX = 256


@dataclass(slots=True)
class Outage:
    """The probes and releases since a breaker opened.

    Attributes:
        released_ms: When it opened or last released records.
        input_ms: When it opened or last received new input.
        wait_ms: The delay after the latest probe, or 0 if that succeeded.
        quota: The rows that it has released and not yet dead-lettered.
        rows_max: The most rows that have waited here at once.
        shares: Whether a probe has failed since records were last offered to other instances.
        is_shown: Whether it is reported. An instance that only got the last attempt of bad records
            passes them on quietly, to the instance that has seen their neighbours succeed.
        probed: The IDs of the latest ordered probes.
    """

    released_ms: int
    input_ms: int
    wait_ms: int = 0
    probes: int = 0
    releases: int = 0
    quota: int = 0
    rows_max: int = 0
    shares: bool = False
    is_ordered: bool = False
    has_released_tail: bool = False
    is_shown: bool = False
    probed: deque[bytes] = field(default_factory=lambda: deque(maxlen=_PROBED_MAX))
