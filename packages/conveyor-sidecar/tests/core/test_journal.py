"""The journal stays within its limit, and finds records in any form of frame."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk.carrier.frame import merge_frames
from conveyor_sidecar.core.journal.journal import Journal, StageJournal
from conveyor_sidecar.core.journal.search import Query, Snapshot
from conveyor_sidecar.core.table import Pipeline, Stage, StageKind
from sidecar_harness.harness import frame_of


def sink_of(journal: Journal, pipeline: str) -> StageJournal:
    return StageJournal(
        journal, Pipeline(pipeline, 1, {"k": Stage("k", StageKind.SINK)}, (), ()), "k"
    )


def frame(offsets, partition="0"):
    return frame_of(*["x"] * len(offsets), offsets=tuple(offsets), partition=partition)


def knows(journal: Journal, pipeline: str, offset: int) -> bool:
    query = Query(pipeline, 0, "src", "0", [offset])
    return any(Snapshot(query, journal.entries(pipeline, 0)).steps())


@given(st.dictionaries(st.integers(0, 19), st.sampled_from([0, 5, 256, 2**56])), st.booleans())
def test_exactly_the_recorded_offsets_are_found(changes: dict[int, int], merged: bool) -> None:
    """Neither unaligned bytes nor another partition causes a false match."""
    offsets, journal = [changes.get(place, place) for place in range(20)], Journal(100_000)
    written = merge_frames([frame(offsets), *[frame(range(30), "other")] * merged])
    sink_of(journal, "p").add(0, "written", written, without={0})
    for offset in (*range(22), 256, 2**56):
        assert knows(journal, "p", offset) == (offset in offsets[1:])


@pytest.mark.parametrize("size", [1, 100])
def test_a_busy_pipeline_evicts_only_its_own_entries(size: int) -> None:
    """The real memory stays near the limit."""
    journal = Journal(200_000)
    sink_of(journal, "quiet").add(0, "written", frame([7]))
    busy = sink_of(journal, "busy")
    tracemalloc.start()
    try:
        for first in range(0, 1_000_000, 1_000):
            busy.add(first, "written", frame(range(first, first + 2 * size, 2)))
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 300_000
    assert [knows(journal, "busy", offset) for offset in (0, 999_000)] == [False, True]
    assert knows(journal, "quiet", 7)


def test_consecutive_source_offsets_take_constant_space() -> None:
    """Their column alone would not fit."""
    journal = Journal(1_000)
    sink_of(journal, "p").add(0, "read", frame(range(5, 2_000)), about=(0, 2_000, None))
    assert [one for one in (4, 5, 1_999, 2_000) if knows(journal, "p", one)] == [5, 1_999]
