"""A partition's low mark, commits and record IDs."""

import pytest

from conveyor_sidecar.core.source.partition import Partition, Reading, ResumePoint
from conveyor_sidecar.core.table import PartitionKey, SourcePartition

ASSIGNED = SourcePartition("src", 0, "0", 7, resume=b"start", from_start=False, next_ordinal=10)


def partition(stable: bool = False) -> Partition:
    return Partition(PartitionKey("p", "src", "0"), ASSIGNED, stable, lambda *_: None)


def three(of: Partition) -> list[Reading]:
    return [of.read(5, 50, 15 + 5 * n, f"pos{n}".encode()) for n in range(3)]


def test_the_low_mark_moves_over_gap_free_runs_only() -> None:
    """R2: the position never passes the first unacknowledged record."""
    source = partition()
    first, second, third = three(source)
    second.release()
    assert not source.due
    assert source.commit().ordinal == 10
    first.release()
    assert source.commit().ordinal == 20
    assert source.commit().position == b"pos1"
    third.release()
    assert source.commit().ordinal == 25
    assert source.held == 0


def test_the_end_is_committed_after_the_last_record() -> None:
    """A partition is finished only when all its records are acknowledged."""
    source = partition()
    readings = three(source)
    source.read_to_end()
    assert not source.commit().finished
    for reading in readings:
        reading.release()
    assert source.commit().finished


def test_an_empty_partition_commits_its_end() -> None:
    """An empty bounded partition is committed as finished."""
    source = partition()
    source.read_to_end()
    assert source.due
    assert source.commit().finished


def test_identity_has_the_term_unless_offsets_are_stable() -> None:
    """With stable offsets, record IDs do not change when the partition moves."""
    assert partition().origin.term == 7
    assert partition(stable=True).origin.term == 0


def test_a_dropped_partition_commits_nothing() -> None:
    """A fenced owner commits nothing, even if more records are acknowledged."""
    source = partition()
    readings = three(source)
    assert source.drop() == 15
    readings[0].release()
    assert not source.due
    assert readings[1].abandoned


@pytest.mark.parametrize(("stable", "ordinal"), [(False, 90), (True, 60)])
def test_the_same_term_goes_on_where_this_process_left_off(stable: bool, ordinal: int) -> None:
    """Ordinals are never reused within a term, while stable offsets identify the same records."""
    left = ResumePoint(7, next_ordinal=90, low_ordinal=60, low_position=b"low")
    again = left.resume(ASSIGNED, stable)
    assert (again.next_ordinal, again.resume) == (ordinal, b"low")


def test_another_term_begins_at_the_committed_position() -> None:
    """A new term ignores the resume point that this process remembers."""
    assert ResumePoint(6, 90, 60, b"low").resume(ASSIGNED, False) == ASSIGNED
