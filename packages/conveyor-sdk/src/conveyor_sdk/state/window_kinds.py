"""Kinds of windows: which stretches of event time a moment belongs to.

    tumbling("1h")                    each moment to one hour
    tumbling("1d", zone="Asia/Tokyo") to one day of that calendar
    sliding("1h", every="5m")         to the twelve hours that begin every five minutes
    session("30m", merge=add)         to whatever has come without a pause of half an hour

Moments are microseconds since 1970 in UTC, and so are the limits of a window; its end is outside.

Handlers ask for the same few kinds with each record, so each is made once.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_UNITS = {
    "ms": timedelta(milliseconds=1),
    "s": timedelta(seconds=1),
    "m": timedelta(minutes=1),
    "h": timedelta(hours=1),
    "d": timedelta(days=1),
}
_BEGINNING = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
AT_ONCE_MAX = 1_000
"""Sliding windows that one moment may belong to."""

Stretch = tuple[int, int]
"""From when on, and until when."""


class WindowKind(ABC):
    """What `tumbling`, `sliding` and `session` return."""

    @abstractmethod
    def stretches(self, moment: int) -> Sequence[Stretch]:
        """Return where a moment belongs, in order."""


@dataclass(frozen=True, slots=True)
class Regular(WindowKind):
    """Windows of one size that begin at regular moments, whatever comes."""

    size: int
    every: int

    def stretches(self, moment: int) -> Sequence[Stretch]:
        """See `WindowKind`."""
        newest = moment - moment % self.every
        if self.size == self.every:
            return ((newest, newest + self.size),)
        starts = range(newest, moment - self.size, -self.every)
        return [(start, start + self.size) for start in reversed(starts)]

    def __str__(self) -> str:
        size = _text(self.size)
        return size if self.every == self.size else f"{size} every {_text(self.every)}"


@dataclass(frozen=True, slots=True)
class LocalDays(WindowKind):
    """Windows from midnight to midnight in a time zone, however long its days are."""

    days: int
    zone: ZoneInfo

    def stretches(self, moment: int) -> Sequence[Stretch]:
        """See `WindowKind`."""
        day = time_of(moment).astimezone(self.zone).toordinal()
        first = day - (day - 1) % self.days  # the first day of the calendar was a Monday
        start, end = self._midnight(first), self._midnight(first + self.days)
        if moment >= end:  # clocks were set back across midnight
            start, end = end, self._midnight(first + 2 * self.days)
        return ((start, end),)

    def _midnight(self, day: int) -> int:
        return moment_of(datetime.fromordinal(day).replace(tzinfo=self.zone))

    def __str__(self) -> str:
        return f"{self.days}d in {self.zone}"


@dataclass(frozen=True, slots=True)
class Session(WindowKind):
    """Windows that grow with what comes, and end with a pause."""

    pause: int
    merge: Callable[[Any, Any], Any]

    def stretches(self, moment: int) -> Sequence[Stretch]:
        """See `WindowKind`; what this touches belongs to the same session."""
        return [(moment, moment + self.pause)]

    def __str__(self) -> str:
        return f"session {_text(self.pause)}"


@lru_cache
def tumbling(size: str | timedelta, *, zone: str | None = None) -> WindowKind:
    """Return windows side by side.

    Args:
        size: Such as `"1h"`. Windows are counted from 1970 in UTC.
        zone: Such as `"Europe/Berlin"`, for whole days: they begin at midnight there, so one may
            have 23 or 25 hours, and `"7d"` begins on Monday.

    Raises:
        ValueError: The size is none; or the zone is not known, or the size is no whole days.
    """
    length = microseconds(size)
    if zone is not None:
        days, rest = divmod(length, microseconds("1d"))
        if rest:
            raise ValueError(f"windows of {size} in {zone}: a zone is for whole days, such as 1d")
        try:
            return LocalDays(days, ZoneInfo(zone))
        except (ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise ValueError(
                f"there is no time zone {zone!r} here; write it like Europe/Berlin. On a machine"
                " that has none at all: pip install tzdata"
            ) from error
    return Regular(length, length)


@lru_cache
def sliding(size: str | timedelta, *, every: str | timedelta) -> WindowKind:
    """Return windows that overlap: one of this size begins every so often.

    Raises:
        ValueError: One of the two is no duration, or a moment would belong to none, or to more than
            1,000.
    """
    length, step = microseconds(size), microseconds(every)
    if not step <= length <= step * AT_ONCE_MAX:
        raise ValueError(
            f"windows of {size} every {every}: use a size from `every` up to {AT_ONCE_MAX:,} times"
            " as long"
        )
    return Regular(length, step)


def session(pause: str | timedelta, *, merge: Callable[[Any, Any], Any]) -> WindowKind:
    """Return windows that last until nothing has come for so long.

    Args:
        pause: In event time, such as `"30m"`.
        merge: Makes one value of those of two sessions when a late record joins them; the earlier
            one comes first.

    Raises:
        ValueError: The pause is no duration.
    """
    return Session(microseconds(pause), merge)


@lru_cache
def microseconds(duration: str | timedelta, *, may_be_zero: bool = False) -> int:
    """Return a duration, above 0 unless it may be that, in microseconds.

    Raises:
        ValueError: It is none.
    """
    if isinstance(duration, str):
        found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d)", duration.strip())
        if found is None:
            raise ValueError(f"{duration!r} is not a duration; write it like 30s (ms, s, m, h, d)")
        duration = float(found[1]) * _UNITS[found[2]]
    if duration < timedelta() or not (duration or may_be_zero):
        raise ValueError(f"{duration}: a duration has to be above 0")
    return duration // _MICROSECOND


def moment_of(time: datetime) -> int:
    """Return a time as a moment.

    Raises:
        ValueError: It has no time zone.
    """
    if time.tzinfo is None:
        raise ValueError(f"{time} has no time zone; event times need one")
    return (time - _BEGINNING) // _MICROSECOND


def time_of(moment: int) -> datetime:
    """Return a moment as a time in UTC."""
    return _BEGINNING + moment * _MICROSECOND


@lru_cache
def _text(length: int) -> str:
    """Return a duration in the largest unit that divides it."""
    for unit, size in reversed(_UNITS.items()):
        if length * _MICROSECOND % size == timedelta():
            return f"{length * _MICROSECOND // size}{unit}"
    return f"{length}us"
