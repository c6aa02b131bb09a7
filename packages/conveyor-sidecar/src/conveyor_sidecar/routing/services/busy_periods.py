"""Tracks how long a stage's service has rejected every record as busy.

A busy response does not count as an attempt, so retries never run out. Without this report, a
service that wrongly claims to be busy would block its records silently and forever.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from conveyor_sidecar.core.events import CallFailed, CallFailureKind, CallFinished, FailureKind

logger = logging.getLogger(__name__)

LONG_S = 60.0
"""A busy period is reported after this time, and logged again at this interval."""


@dataclass(slots=True)
class _BusyPeriod:
    since: float
    said: float


class BusyPeriods:
    """The current busy period of each stage.

    Args:
        clock: A monotonic clock in seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._spells: dict[tuple[str, str], _BusyPeriod] = {}

    def note(self, pipeline: str, stage: str, event: CallFinished | CallFailed) -> str:
        """Record a call's result and return a prefix for its failure reason, if any.

        A call that accepts any record, or that fails in another way, ends the busy period.
        """
        place = pipeline, stage
        if not _refused(event):
            self._spells.pop(place, None)
            return ""
        now = self._clock()
        spell = self._spells.setdefault(place, _BusyPeriod(now, now))
        lasted = now - spell.since
        if lasted < LONG_S:
            return ""
        text = f"it has been busy for {lasted:.0f} s and has accepted no records"
        if now - spell.said >= LONG_S:
            spell.said = now
            logger.warning("the service of stage %s of %s: %s", stage, pipeline, text)
        return f"{text}: "


def _refused(event: CallFinished | CallFailed) -> bool:
    """Return whether the service rejected every record of the call as busy."""
    if isinstance(event, CallFailed):
        return event.kind is CallFailureKind.BUSY
    if event.outputs is not None and event.outputs.lengths:
        return False
    return bool(event.failures) and all(one.kind is FailureKind.BUSY for one in event.failures)
