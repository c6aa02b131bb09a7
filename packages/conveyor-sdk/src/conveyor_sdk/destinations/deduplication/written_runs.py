"""Represents the records that a stage has written as runs of consecutive IDs.

A record's ID (`lineage` in the code) is a 128-bit number. The IDs of one source partition and path
are in offset order and less than `REACH` apart, and all other IDs are far away
(`conveyor_sdk.carrier.lineage`). Records that are written together therefore form few runs.

Filtered records leave gaps, which commit marks remove (`partition_history.py`). Older sidecars send
`ended` marks instead: everything within `REACH` below such a mark is acknowledged, and becomes one
run.

This module is pure arithmetic. Functions take and return sorted runs unless they say otherwise.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from operator import itemgetter
from typing import NamedTuple

REACH = 1 << 63
"""The IDs of one partition and path are less than this far apart, because their offsets are."""
_FREED_MIN = 8


class Run(NamedTuple):
    """The half-open range of record IDs `[first, next)`."""

    first: int
    next: int


_run = partial(tuple.__new__, Run)
"""Makes a `Run` of a pair in half the constructor's time. A call may have hundreds of paths."""
_next = itemgetter(1)


class Changes(NamedTuple):
    """The edits that bring the stored runs up to date.

    Attributes:
        gone: The first IDs of the runs to delete.
        longer: Stored runs whose end has changed.
        new: Runs to insert.
    """

    gone: list[int]
    longer: list[Run]
    new: list[Run]

    @property
    def frees_space(self) -> bool:
        """Whether the changes justify a commit in a call that has written no rows."""
        return len(self.gone) - len(self.new) >= _FREED_MIN


def _as_one(lineages: Sequence[int]) -> Run | None:
    """Return the IDs as one run if they are consecutive and ascending, as in most calls."""
    if not lineages or lineages[-1] - lineages[0] != len(lineages) - 1:
        return None
    run = Run(lineages[0], lineages[-1] + 1)
    return run if isinstance(lineages, range) or lineages == list(range(*run)) else None


def runs_of(lineages: Sequence[int]) -> list[Run]:
    """Convert IDs, which may repeat, to sorted runs."""
    if (whole := _as_one(lineages)) is not None:
        return [whole]
    runs: list[Run] = []
    first = following = -1
    for lineage in sorted(lineages):
        if lineage == following:
            following += 1
        elif lineage > following:
            if first >= 0:
                runs.append(_run((first, following)))
            first, following = lineage, lineage + 1
    if first >= 0:
        runs.append(Run(first, following))
    return runs


def spans(lineages: Sequence[int]) -> list[Run]:
    """Return the range from the lowest to the highest ID of each partition and path."""
    if (whole := _as_one(lineages)) is not None:
        return [whole]
    found: list[Run] = []
    ordered, start = sorted(lineages), 0
    while start < len(ordered):
        end = bisect_left(ordered, ordered[start] + REACH, start)
        found.append(_run((ordered[start], ordered[end - 1] + 1)))
        start = end
    return found


def neighbourhoods(lineages: Sequence[int]) -> Iterator[Run]:
    """Yield the ranges in which runs that contain or touch these IDs can begin."""
    return (Run(max(0, first - 2 * REACH), end + 1) for first, end in spans(lineages))


def shifted(run: Run, by: int) -> Run:
    """Return a run with `by` added to both bounds."""
    return _run((run.first + by, run.next + by))


def union(runs: Iterable[Run]) -> list[Run]:
    """Return runs in any order as the fewest runs that cover them."""
    joined: list[Run] = []
    for run in sorted(runs):
        if joined and run.first <= joined[-1].next:
            joined[-1] = Run(joined[-1].first, max(joined[-1].next, run.next))
        elif run.first < run.next:
            joined.append(run)
    return joined


def overlapping(runs: Sequence[Run], area: Run) -> Sequence[Run]:
    """Return the runs that overlap a range, whole."""
    start = bisect_right(runs, area.first, key=_next)
    return runs[start : bisect_left(runs, (area.next,), start)]


def clipped(runs: Sequence[Run], area: Run) -> list[Run]:
    """Return the parts of runs that are inside a range."""
    inside = (Run(max(first, area.first), min(end, area.next)) for first, end in runs)
    return [run for run in inside if run.first < run.next]


def without(runs: Sequence[Run], areas: Sequence[Run]) -> list[Run]:
    """Return the parts of runs that are outside of some ranges."""
    left: list[Run] = []
    count = len(areas)
    for run in runs:
        first, end = run
        at = bisect_right(areas, first, key=_next)
        while at < count and (area := areas[at]).first < end:
            if first < area.first:
                left.append(Run(first, area.first))
            first = area.next
            at += 1
        if first < end:
            left.append(run if first == run.first else Run(first, end))
    return left


def unwritten(recorded: Sequence[Run], lineages: Sequence[int]) -> Sequence[int]:
    """Return the indexes of the IDs that are in no stored run, skipping repeated IDs.

    Args:
        recorded: The stored runs, sorted.
        lineages: The IDs of a call's records, in any order.
    """
    whole = _as_one(lineages)
    if whole is not None and all(
        run.next <= whole.first or run.first >= whole.next for run in recorded
    ):
        return range(len(lineages))
    firsts = [run.first for run in recorded]
    places: list[int] = []
    seen: set[int] = set()
    for place, lineage in enumerate(lineages):
        at = bisect_right(firsts, lineage) - 1
        if (at < 0 or lineage >= recorded[at].next) and lineage not in seen:
            seen.add(lineage)
            places.append(place)
    return places


def below(marks: Iterable[int]) -> list[Run]:
    """Return the ranges that these `ended` marks acknowledge."""
    return [Run(max(0, mark - REACH), mark) for mark in marks if mark]


def merged(recorded: Sequence[Run], more: Iterable[Run], less: Sequence[Run] = ()) -> Changes:
    """Compute the changes that remove the ranges `less` and then add the runs `more`.

    Args:
        recorded: Every stored run that touches an added or removed range.
        more: The runs to add, in any order.
        less: The ranges to remove, in any order.
    """
    known = {run.first: run.next for run in recorded}
    changes = Changes([], [], [])
    joined = union([*(without(recorded, union(less)) if less else recorded), *more])
    kept = {run.first for run in joined}
    changes.gone.extend(first for first in known if first not in kept)
    for run in joined:
        if run.first not in known:
            changes.new.append(run)
        elif known[run.first] != run.next:
            changes.longer.append(run)
    return changes


def changed(recorded: Sequence[Run], changes: Changes) -> list[Run]:
    """Apply changes to the stored runs and return the sorted result."""
    runs = dict(recorded)
    for first in changes.gone:
        del runs[first]
    runs.update([*changes.longer, *changes.new])
    return list(map(_run, sorted(runs.items())))


def runs_touching(recorded: Sequence[Run], areas: Iterable[Run]) -> list[Run]:
    """Return the runs that overlap or touch any of several ranges, which may be in any order."""
    places: set[int] = set()
    for first, end in areas:
        at = bisect_left(recorded, first, key=_next)
        while at < len(recorded) and recorded[at].first <= end:
            places.add(at)
            at += 1
    return [recorded[place] for place in sorted(places)]


def runs_within(recorded: Sequence[Run], area: Run) -> Sequence[Run]:
    """Return the runs that begin in `area`."""
    return recorded[bisect_left(recorded, area[:1]) : bisect_left(recorded, (area.next,))]
