"""Exponential backoff for retry loops. This module performs no I/O."""

from __future__ import annotations

from collections.abc import Iterator


def backoff_delays(first: float, longest: float) -> Iterator[float]:
    """Yield delays forever, starting at `first` and doubling up to `longest`."""
    delay = first
    while True:
        yield delay
        delay = min(delay * 2, longest)
