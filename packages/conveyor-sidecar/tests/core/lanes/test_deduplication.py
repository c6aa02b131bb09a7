"""A sink's deduplication is exact, bounded by the stable mark, and aware of terms."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from conveyor_sdk.carrier import native
from conveyor_sdk.carrier.frame import Frame, merge_frames, write_u64
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck
from conveyor_sidecar.core.lanes.deduplication import REPLAYS_MAX, SeenRecords
from sidecar_harness.harness import frame_of


@pytest.fixture(autouse=True, scope="module", params=["compiled", "plain Python"])
def _loops(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run each test with the compiled loops, if available, and in plain Python."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(native, "COMPILED", native.COMPILED and request.param == "compiled")
        yield


class Open(PendingAck):
    """The pending ack of a frame in flight."""

    def on_end(self) -> None:
        pass


def at(*offsets: int, path: int = 0, partition: str = "0", term: int = 1) -> Frame:
    names = [f"r{offset}" for offset in offsets]
    frame = frame_of(*names, offsets=offsets, partition=partition, term=term)
    return replace(frame, paths_column=write_u64([path] * len(offsets)) if path else b"")


def test_new_records_are_fresh_altogether() -> None:
    """A frame with only new records needs no selection."""
    sighting = SeenRecords().see(at(1, 2, 3), Open())
    assert sighting.fresh is None
    assert not sighting.waits_on


def test_a_record_that_is_open_elsewhere_is_waited_for() -> None:
    """R4: a duplicate of a record in flight is neither written nor acknowledged, but waits."""
    seen = SeenRecords()
    first = Open()
    seen.see(at(1, 2), first)
    sighting = seen.see(at(2, 3), Open())
    assert sighting.fresh == [1]
    assert list(sighting.waits_on) == [first]
    assert sighting.duplicates == 1


def test_gaps_and_late_records_are_remembered_exactly() -> None:
    """Deduplication is exact for offsets that arrive with gaps and out of order."""
    seen = SeenRecords()
    for offsets in ((10, 11, 14), (3, 2), (12,), (5, 13)):
        assert seen.see(at(*offsets), Open()).fresh is None
    assert len(seen) == 8
    everything = seen.see(at(*range(1, 16)), Open())
    assert everything.fresh == [offset - 1 for offset in (1, 4, 6, 7, 8, 9, 15)]
    assert len(everything.waits_on) == 4
    seen.raise_stable(at(0).origins[0], 12)
    assert len(seen) == 4
    # Offsets may be positions in a large file.
    assert seen.see(at(20, 2**60, 2**63), Open()).fresh is None


def test_a_frame_without_records_brings_nothing() -> None:
    """An empty frame, which a peer may send, is accepted."""
    assert SeenRecords().see(replace(at(1), body=b"").select([]), Open()).fresh is None


def test_a_record_that_has_ended_is_ended_again() -> None:
    """R5: a record that was written is not written again."""
    seen = SeenRecords()
    first = Open()
    seen.see(at(1, 2), first)
    first.release()
    sighting = seen.see(at(1, 2), Open())
    assert sighting.fresh == []
    assert not sighting.waits_on


def test_a_late_record_below_a_higher_one_is_new() -> None:
    """A late record is new, although a high-water mark would treat it as a duplicate."""
    seen = SeenRecords()
    seen.see(at(10, 11), Open())
    assert seen.see(at(5), Open()).fresh is None


def test_paths_tell_outputs_of_one_record_apart() -> None:
    """Two outputs of one source record are distinct records."""
    seen = SeenRecords()
    seen.see(at(1, path=7), Open())
    assert seen.see(at(1, path=8), Open()).fresh is None
    assert seen.see(at(1, path=7), Open()).fresh == []


def test_mixed_frames_are_looked_at_record_by_record() -> None:
    """Duplicates are found in a frame that mixes partitions and paths."""
    seen = SeenRecords()
    seen.see(at(1, path=7), Open())
    seen.see(at(2, partition="1"), Open())
    mixed = merge_frames([at(1, 2, path=7), at(2, 3, partition="1")])
    assert seen.see(mixed, Open()).fresh == [1, 3]


def test_a_frame_that_brings_a_record_twice_writes_it_once() -> None:
    """A duplicate within one frame is dropped, and does not wait for its own frame."""
    sighting = SeenRecords().see(at(4, 4), Open())
    assert sighting.fresh == [0]
    assert not sighting.waits_on


def test_below_the_stable_mark_everything_has_ended() -> None:
    """Records below the stable mark count as acknowledged."""
    seen = SeenRecords()
    seen.raise_stable(at(0).origins[0], 10)
    assert seen.see(at(9, 10), Open()).fresh == [1]


def test_memory_is_bounded_by_the_stable_mark() -> None:
    """Stable records are forgotten, so memory does not grow with the stream."""
    seen = SeenRecords()
    for start in range(0, 100_000, 500):
        ack = Open()
        seen.see(at(*range(start, start + 500)), ack)
        ack.release()
        seen.raise_stable(at(0).origins[0], start)
    assert len(seen) < 5_000


def test_what_is_forgotten_ends_below_the_mark() -> None:
    """Only records below the stable mark are forgotten, not the one at the mark."""
    seen = SeenRecords()
    seen.see(at(*range(2_000)), Open())
    seen.raise_stable(at(0).origins[0], 1_500)
    assert len(seen) == 500
    assert seen.see(at(1_500), Open()).fresh == []


def test_a_newer_owner_supersedes_the_older_one() -> None:
    """Records of a replaced owner are acknowledged unwritten, because the new owner rereads
    them.
    """
    seen = SeenRecords()
    seen.see(at(1, term=3), Open())
    seen.see(at(1, term=5), Open())
    sighting = seen.see(at(2, 3, term=3), Open())
    assert sighting.fresh == []
    assert sighting.superseded == 2
    seen.raise_stable(at(0, term=3).origins[0], 50)
    assert seen.see(at(4, term=5), Open()).fresh is None


def test_only_so_many_replays_are_remembered() -> None:
    """Only the latest redrives are remembered, because no new term ever supersedes them."""
    seen = SeenRecords()
    seen.see(at(1), Open())
    for replay_id in range(1, REPLAYS_MAX + 2):
        seen.see(frame_of("a", replay_id=replay_id), Open())
    assert len(seen) == 1 + REPLAYS_MAX
    assert seen.see(at(1), Open()).duplicates == 1
    assert seen.see(frame_of("a", replay_id=2), Open()).duplicates == 1
    assert seen.see(frame_of("a", replay_id=1), Open()).duplicates == 0


def test_a_frame_of_several_partitions_of_which_one_was_seen() -> None:
    """In a merged frame with one duplicate, the records before and after it are new."""
    seen, first = SeenRecords(), Open()
    seen.see(at(12, partition="b"), first)
    merged = merge_frames([at(*range(10, 20), partition=name) for name in "abc"])
    sighting = seen.see(merged, Open())
    assert sighting.fresh == [place for place in range(30) if place != 12]
    assert list(sighting.waits_on) == [first]
    assert seen.see(merged, Open()).duplicates == 30
