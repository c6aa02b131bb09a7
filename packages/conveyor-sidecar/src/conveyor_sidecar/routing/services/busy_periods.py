"""For how long the service of a stage has refused everything because it is busy.

To be busy costs no record an attempt, so nothing else would ever end it, and a service that says
it for the wrong reason would hold its records for ever without a word.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from conveyor_sidecar.core.events import CallFailed, CallFailureKind, CallFinished, FailureKind

logger = logging.getLogger(__name__)

LONG_S = 60.0
"""After so much time it is named, and again each time that as much has passed."""


@dataclass(slots=True)
class _BusyPeriod:
    since: float
    said: float


class BusyPeriods:
    """The spells of all stages.

    Args:
        clock: Seconds that only grow.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._spells: dict[tuple[str, str], _BusyPeriod] = {}

    def note(self, pipeline: str, stage: str, event: CallFinished | CallFailed) -> str:
        """Take note of how a call ended; return what is to be said before its reason, or nothing.

        A call of which some records were taken, and any other failure, ends the spell.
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
        text = f"it has said for {lasted:.0f} s that it is busy, and has taken nothing"
        if now - spell.said >= LONG_S:
            spell.said = now
            logger.warning("the service of stage %s of %s: %s", stage, pipeline, text)
        return f"{text}: "


def _refused(event: CallFinished | CallFailed) -> bool:
    """Whether the service was busy for every record of the call."""
    if isinstance(event, CallFailed):
        return event.kind is CallFailureKind.BUSY
    if event.outputs is not None and event.outputs.lengths:
        return False
    return bool(event.failures) and all(one.kind is FailureKind.BUSY for one in event.failures)
