"""The runs of written records, compared with a set that holds every ID."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sdk.destinations.deduplication.written_runs import (
    REACH,
    Run,
    below,
    merged,
    neighbourhoods,
    runs_of,
    runs_touching,
    unwritten,
    without,
)

BASES = (1 << 100, (1 << 100) + (1 << 70), (1 << 126) - 1)
"""The base record IDs of three partitions."""


class Written:
    """A model of the deduplication records in a database."""

    def __init__(self) -> None:
        self.runs: dict[int, int] = {}

    def near(self, lineages: list[int]) -> list[Run]:
        """Return the runs that a call with these record IDs reads."""
        ranges = list(neighbourhoods(lineages))
        return [
            Run(first, self.runs[first])
            for first in sorted(self.runs)
            if any(one.first <= first < one.next for one in ranges)
        ]

    def write(self, lineages: list[int], marks: list[int]) -> set[int]:
        """Write the records that are not yet written, and return their IDs."""
        near = self.near([*lineages, *marks])
        fresh = [lineages[place] for place in unwritten(near, lineages)]
        changes = merged(near, [*runs_of(fresh), *below(marks)])
        for first in changes.gone:
            del self.runs[first]
        self.runs.update(changes.longer)
        self.runs.update(changes.new)
        assert len(fresh) == len(set(fresh))
        return set(fresh)


offsets = st.lists(st.integers(0, 60), max_size=12)
calls = st.lists(
    st.tuples(st.sampled_from(BASES), offsets, st.sampled_from(BASES), offsets, st.integers(0, 30)),
    max_size=12,
)


@pytest.mark.long
@settings(deadline=None, max_examples=200)
@given(calls)
def test_each_record_is_written_once_and_none_below_a_mark(
    made: list[tuple[int, list[int], int, list[int], int]],
) -> None:
    """Deduplication is exact for any order, gaps, mix of partitions and commit marks."""
    written, known, stable = Written(), set[int](), dict.fromkeys(BASES, 0)
    for base, some, other, more, mark in made:
        lineages = [base + offset for offset in some] + [other + offset for offset in more]
        due = {
            one
            for one in lineages
            if one not in known and all(one < b or one >= b + stable[b] for b in BASES)
        }
        assert written.write(lineages, [base + mark] if mark else []) == due
        known |= due
        stable[base] = max(stable[base], mark)
    runs = [Run(*run) for run in sorted(written.runs.items())]
    assert all(one.next < after.first for one, after in pairwise(runs))


@pytest.mark.long
def test_marks_leave_one_run_of_a_partition() -> None:
    """Commit marks leave one run per partition, however many records were filtered."""
    written = Written()
    for offset in range(0, 100_000, 1_000):
        lineages = [BASES[0] + one for one in range(offset, offset + 1_000, 3)]
        assert len(written.write(lineages, [BASES[0] + offset])) == len(lineages)
    written.write([], [BASES[0] + 100_000])
    assert written.runs == {BASES[0] - REACH: BASES[0] + 100_000}


@given(offsets, offsets)
def test_without_is_the_difference_of_two_sets(kept: list[int], removed: list[int]) -> None:
    assert without(runs_of(kept), runs_of(removed)) == runs_of([*set(kept) - set(removed)])


@given(offsets, st.lists(st.tuples(st.integers(0, 60), st.integers(0, 9)), max_size=4))
def test_touching_runs_include_the_adjacent_ones(
    stored: list[int], ranges: list[tuple[int, int]]
) -> None:
    runs, areas = runs_of(stored), [Run(first, first + length) for first, length in ranges]
    assert runs_touching(runs, areas) == [
        run for run in runs if any(run.next >= first and run.first <= end for first, end in areas)
    ]
