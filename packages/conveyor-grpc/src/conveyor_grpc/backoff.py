"""Exponential backoff for the retry loops of clients, routers and sidecars."""

from __future__ import annotations

import random
from collections.abc import Iterator


def backoff_delays(first_s: float, max_s: float, *, jitter: float = 0.0) -> Iterator[float]:
    """Yield delays without end, starting at `first_s` and doubling up to `max_s`.

    Args:
        first_s: The first delay in seconds, before jitter.
        max_s: The longest delay in seconds, before jitter.
        jitter: Each delay is multiplied by a random factor between `1 - jitter` and `1 + jitter`.
    """
    delay_s = first_s
    while True:
        yield delay_s * random.uniform(1 - jitter, 1 + jitter)
        delay_s = min(2 * delay_s, max_s)
