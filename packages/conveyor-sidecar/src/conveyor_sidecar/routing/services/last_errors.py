"""The latest failure of each stage, reported in heartbeats while it is recent.

An old, resolved error would mislead an operator who is investigating a current problem. The log and
the dead letters keep the history.
"""

from __future__ import annotations

import time
from collections.abc import Callable

NEWS_S = 600.0
"""How long a failure is reported."""


class LastErrors:
    """The reason for the latest failure, by pipeline and stage.

    Args:
        clock: A monotonic clock in seconds.

    Attributes:
        on_failure: Called with the arguments of each `note`.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.on_failure: Callable[[str, str, str, str], None] = lambda *_: None
        self._clock = clock
        self._noted: dict[tuple[str, str], tuple[str, float]] = {}

    def note(self, pipeline: str, stage: str, reason: str, detail: str = "") -> None:
        """Record that a call of the stage has just failed, with its stack trace if it has one."""
        self.on_failure(pipeline, stage, reason, detail)
        self._noted[pipeline, stage] = reason, self._clock()

    def has(self, pipeline: str, stage: str) -> bool:
        """Whether a failure of the stage is being reported."""
        return (pipeline, stage) in self._noted

    def told(self) -> dict[tuple[str, str], str]:
        """Return the recent failures and discard older ones."""
        since = self._clock() - NEWS_S
        self._noted = {place: one for place, one in self._noted.items() if one[1] > since}
        return {place: reason for place, (reason, _) in self._noted.items()}
