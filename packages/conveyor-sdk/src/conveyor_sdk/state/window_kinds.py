"""Window kinds, which assign an event time to intervals, and time conversions.

A *moment* is a time in microseconds of Unix time. Window intervals are half-open pairs of moments.
Handlers ask for the same few kinds with every record, so the constructors are cached.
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
"""The maximum number of sliding windows that one moment may belong to."""

Stretch = tuple[int, int]
"""A half-open interval `[start, end)`."""


class WindowKind(ABC):
    """A way of assigning event times to windows: `tumbling`, `sliding` or `session`."""

    @abstractmethod
    def stretches(self, moment: int) -> Sequence[Stretch]:
        """Return the intervals of the windows that contain `moment`, in order."""


@dataclass(frozen=True, slots=True)
class Regular(WindowKind):
    """Fixed-size windows that start at regular intervals."""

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
    """Windows from midnight to midnight in a time zone, including days with a clock change."""

    days: int
    zone: ZoneInfo

    def stretches(self, moment: int) -> Sequence[Stretch]:
        """See `WindowKind`."""
        day = time_of(moment).astimezone(self.zone).toordinal()
        first = day - (day - 1) % self.days  # Day 1 of the calendar is a Monday.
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
    """Windows that grow with each record and end after a gap."""

    pause: int
    merge: Callable[[Any, Any], Any] | None

    def stretches(self, moment: int) -> Sequence[Stretch]:
        """Return a record's own interval. Sessions that overlap it are merged."""
        return [(moment, moment + self.pause)]

    def __str__(self) -> str:
        return f"session {_text(self.pause)}"


@lru_cache
def tumbling(size: str | timedelta, *, zone: str | None = None) -> WindowKind:
    """Define tumbling windows: fixed-size windows that do not overlap.

    Args:
        size: The window size, such as `"1h"`. Windows are aligned to the Unix epoch in UTC.
        zone: A time zone such as `"Europe/Berlin"`, for a size of whole days. Windows then start at
            local midnight, so a day may have 23 or 25 hours, and `"7d"` starts on Monday.

    Raises:
        ValueError: The size is not a duration, the zone is unknown, or a zone is given with a size
            that is not whole days.
    """
    length = microseconds(size)
    if zone is not None:
        days, rest = divmod(length, microseconds("1d"))
        if rest:
            raise ValueError(
                f"windows of {size} in {zone}: zone= needs a size of whole days, such as 1d"
            )
        try:
            return LocalDays(days, ZoneInfo(zone))
        except (ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise ValueError(
                f"unknown time zone {zone!r}; use a name like Europe/Berlin. If this machine has "
                "no time zone database, run pip install tzdata"
            ) from error
    return Regular(length, length)


@lru_cache
def sliding(size: str | timedelta, *, every: str | timedelta) -> WindowKind:
    """Define sliding windows: overlapping, fixed-size windows that start at intervals.

    Args:
        size: The window size, such as `"1h"`.
        every: The interval between window starts, such as `"5m"`.

    Raises:
        ValueError: An argument is not a duration, or `size` is not between 1 and 1,000 times
            `every`.
    """
    length, step = microseconds(size), microseconds(every)
    if not step <= length <= step * AT_ONCE_MAX:
        raise ValueError(
            f"windows of {size} every {every}: the size must be between 1 and {AT_ONCE_MAX:,} "
            "times `every`"
        )
    return Regular(length, step)


def session(
    pause: str | timedelta, *, merge: Callable[[Any, Any], Any] | None = None
) -> WindowKind:
    """Define session windows, which end when a key has had no record for a while.

    Args:
        pause: The gap in event time that ends a session, such as `"30m"`.
        merge: Combines the values of two sessions that an out-of-order record connects. The earlier
            session's value is the first argument. `State` requires it, and `aggregate` does not.

    Raises:
        ValueError: `pause` is not a duration.
    """
    return Session(microseconds(pause), merge)


@lru_cache
def microseconds(duration: str | timedelta, *, may_be_zero: bool = False) -> int:
    """Convert a duration to microseconds.

    Raises:
        ValueError: The duration is malformed or negative, or is zero without `may_be_zero`.
    """
    if isinstance(duration, str):
        found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h|d)", duration.strip())
        if found is None:
            raise ValueError(f"{duration!r} is not a duration; write it like 30s (ms, s, m, h, d)")
        duration = float(found[1]) * _UNITS[found[2]]
    if duration < timedelta() or not (duration or may_be_zero):
        raise ValueError(f"{duration}: a duration must be above 0")
    return duration // _MICROSECOND


def moment_of(time: datetime) -> int:
    """Convert a time to microseconds of Unix time.

    Raises:
        ValueError: The time has no time zone.
    """
    if time.tzinfo is None:
        raise ValueError(f"{time} has no time zone; event times need one")
    return (time - _BEGINNING) // _MICROSECOND


def time_of(moment: int) -> datetime:
    """Convert microseconds of Unix time to a time in UTC."""
    return _BEGINNING + moment * _MICROSECOND


@lru_cache
def _text(length: int) -> str:
    """Format a duration in the largest unit that divides it."""
    for unit, size in reversed(_UNITS.items()):
        if length * _MICROSECOND % size == timedelta():
            return f"{length * _MICROSECOND // size}{unit}"
    return f"{length}us"
