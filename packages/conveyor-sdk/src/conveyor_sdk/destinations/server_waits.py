"""Measures how long threads have been waiting for a database; see `blocked_calls`."""

from __future__ import annotations

from threading import get_ident
from time import monotonic


class ServerWaits:
    """A context manager around each operation that can block. Any thread may use it."""

    def __init__(self) -> None:
        self._since: dict[int, float] = {}

    def __enter__(self) -> None:
        self._since[get_ident()] = monotonic()

    def __exit__(self, *_: object) -> None:
        self._since.pop(get_ident(), None)

    @property
    def longest_s(self) -> float:
        """The duration of the oldest wait in progress; 0 without one."""
        oldest = min(self._since.copy().values(), default=None)
        return 0.0 if oldest is None else monotonic() - oldest
