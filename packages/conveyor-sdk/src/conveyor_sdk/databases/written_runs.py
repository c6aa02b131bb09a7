"""Which records a stage has written, as runs of neighbours.

A record is known by its lineage, a number of 128 bits. Those of one source partition that came the
same way lie side by side, in the order of their offsets and less than `REACH` apart, and those of
others are far away (`conveyor_sdk.carrier.lineage`). So what was written is a few runs for each
partition, however many records there were.

Records that were filtered on their way leave gaps. A *mark* closes them: everything within `REACH`
below it has ended, and none of it is to be written any more.

Pure: the runs are kept elsewhere, and only those near the records of a call are looked at.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

REACH = 1 << 63
"""Lineages of one partition and way are less than this apart, since offsets are."""


class Run(NamedTuple):
    """Lineages from `first` on, the one before `next` being the last."""

    first: int
    next: int


class Changes(NamedTuple):
    """What makes recorded runs those of now.

    Attributes:
        gone: The first lineage of runs that are part of others now.
        longer: Recorded runs with another end.
        new: The others.
    """

    gone: list[int]
    longer: list[Run]
    new: list[Run]


def _as_one(lineages: Sequence[int]) -> Run | None:
    """Return lineages as a run if they are one as they stand, as those of most calls are."""
    if not lineages or lineages[-1] - lineages[0] != len(lineages) - 1:
        return None
    run = Run(lineages[0], lineages[-1] + 1)
    return run if isinstance(lineages, range) or lineages == list(range(*run)) else None


def runs_of(lineages: Sequence[int]) -> list[Run]:
    """Return lineages as runs, in order; each may occur more than once."""
    if (whole := _as_one(lineages)) is not None:
        return [whole]
    runs: list[Run] = []
    first = following = -1
    for lineage in sorted(lineages):
        if lineage == following:
            following += 1
        elif lineage > following:
            if first >= 0:
                runs.append(Run(first, following))
            first, following = lineage, lineage + 1
    if first >= 0:
        runs.append(Run(first, following))
    return runs


def neighbourhoods(lineages: Sequence[int]) -> Iterator[Run]:
    """Yield the ranges in which recorded runs matter to a call with these lineages or marks.

    There is one for each partition and way that they are of.
    """
    first = last = -1
    for lineage in sorted(lineages):
        if first >= 0 and lineage - last < REACH:
            last = lineage
            continue
        if first >= 0:
            yield Run(max(0, first - 2 * REACH), last + 2)
        first = last = lineage
    if first >= 0:
        yield Run(max(0, first - 2 * REACH), last + 2)


def unwritten(recorded: Sequence[Run], lineages: Sequence[int]) -> Sequence[int]:
    """Return the places of those lineages that are in no recorded run, each but once.

    Args:
        recorded: Runs in order.
        lineages: Of the records of a call, in any order.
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
    """Return all that has ended by these marks."""
    return [Run(max(0, mark - REACH), mark) for mark in marks if mark]


def merged(recorded: Sequence[Run], more: Iterable[Run]) -> Changes:
    """Return what recording more runs changes.

    Args:
        recorded: All that touch those that are added, in order, none touching another one.
        more: In any order.
    """
    known = {run.first: run.next for run in recorded}
    changes = Changes([], [], [])
    joined: list[Run] = []
    for run in sorted([*recorded, *more]):
        if joined and run.first <= joined[-1].next:
            joined[-1] = Run(joined[-1].first, max(joined[-1].next, run.next))
        else:
            joined.append(run)
    kept = {run.first for run in joined}
    changes.gone.extend(first for first in known if first not in kept)
    for run in joined:
        if run.first not in known:
            changes.new.append(run)
        elif known[run.first] != run.next:
            changes.longer.append(run)
    return changes


def changed(recorded: Sequence[Run], changes: Changes) -> list[Run]:
    """Return recorded runs as they are after these changes, in order."""
    runs = dict(recorded)
    for first in changes.gone:
        del runs[first]
    runs.update([*changes.longer, *changes.new])
    return [Run(*run) for run in sorted(runs.items())]


def runs_within(recorded: Sequence[Run], area: Run) -> Sequence[Run]:
    """Return those of recorded runs that begin in an area; all in order."""
    return recorded[bisect_left(recorded, area[:1]) : bisect_left(recorded, (area.next,))]
