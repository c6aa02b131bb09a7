"""The latest failure of each stage, told with heartbeats while it is news.

An error that was overcome long ago misleads whoever looks for the trouble of today. The log and the
dead letters remember it.
"""

from __future__ import annotations

import time
from collections.abc import Callable

NEWS_S = 600.0
"""For so long a failure is told."""


class LastErrors:
    """The reason of the latest failure by pipeline and stage.

    Args:
        clock: Seconds that only grow.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._noted: dict[tuple[str, str], tuple[str, float]] = {}

    def note(self, pipeline: str, stage: str, reason: str) -> None:
        """A stage's call has failed now."""
        self._noted[pipeline, stage] = reason, self._clock()

    def has(self, pipeline: str, stage: str) -> bool:
        """Whether a failure of the stage is being reported."""
        return (pipeline, stage) in self._noted

    def told(self) -> dict[tuple[str, str], str]:
        """Return what is still news, and forget the rest."""
        since = self._clock() - NEWS_S
        self._noted = {place: one for place, one in self._noted.items() if one[1] > since}
        return {place: reason for place, (reason, _) in self._noted.items()}
