"""Records that are acknowledged before others of their frame."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from conveyor_sdk.carrier.columns import write_u32, write_u64
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.lanes.partial_acks import AckedRecords, ranges_of
from conveyor_sidecar.core.lanes.record_index import RecordIndex

ORIGIN = Origin("p", "numbers", "0")


def index(offsets: Sequence[int], path: int = 7, origin: Origin = ORIGIN) -> RecordIndex:
    """Return the index of records with these offsets."""
    return RecordIndex(
        len(offsets), (origin,), b"", write_u64(offsets), write_u64([path]) * len(offsets)
    )


@pytest.mark.parametrize("seed", range(50))
def test_runs_are_told_like_single_records(seed: int) -> None:
    """Tracking by runs matches tracking single records, in any order of acknowledgement."""
    chance = random.Random(seed)
    frame = index(range(100, 140))
    ended, expected = AckedRecords(), set()
    for _ in range(chance.randrange(1, 6)):
        first = chance.randrange(90, 145)
        run = range(first, first + chance.randrange(1, 20))
        open_places = [0] if chance.random() < 0.2 else []
        ended.add(index(run), open_places)
        expected.update(run[len(open_places) :])
        told = ranges_of(place for place in range(40) if 100 + place in expected)
        assert ended.ranges_in(frame) == told
    ended.add(index(range(100, 105), path=8), ())
    ended.add(index(range(105, 110), origin=ORIGIN._replace(term=3)), ())
    places = [place for place in range(40) if 100 + place in expected]
    assert ended.ranges_in(frame) == told
    assert ended.places_in(frame) == places
    assert ended.ranges_in(frame) == ranges_of(places)


@pytest.mark.parametrize("seed", range(50))
def test_frames_of_several_partitions_with_gaps_are_told_by_runs(seed: int) -> None:
    """Tracking by runs is exact for merged frames from which records were filtered."""
    chance = random.Random(seed)
    origins = tuple(ORIGIN._replace(partition=name) for name in "abc")
    records = [
        (origin, offset)
        for first in (0, 100)
        for origin in chance.sample(range(3), 3)
        for offset in range(first, first + chance.choice([60, 100]))
        if chance.random() > 0.02
    ]

    def merged(some: Sequence[tuple[int, int]]) -> RecordIndex:
        indexes, offsets = zip(*some, strict=True)
        return RecordIndex(len(some), origins, write_u32(indexes), write_u64(offsets), b"")

    frame, ended, places = merged(records), AckedRecords(), set()
    assert frame.runs()
    for _ in range(4):
        first = chance.randrange(len(records))
        some = range(first, min(first + chance.randrange(1, 200), len(records)))
        ended.add(merged(records[some.start : some.stop]), ())
        places.update(some)
        assert ended.ranges_in(frame) == ranges_of(sorted(places))
    assert ended.places_in(frame) == sorted(places)
