"""A gap in a source's offsets moves the committed position, but never past records in flight."""

from dataclasses import replace

from conveyor_sdk.carrier.columns import write_u64
from conveyor_sidecar.core.effects import CommitPositions, OpenPartition
from conveyor_sidecar.core.events import (
    FailureKind,
    SourceBatchRead,
    SourcePartitionFailed,
    SourceSkipped,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.harness import PIPELINE, Harness, records_of


def reading():
    """Return a sidecar that resumes a partition at offset 5, its link and its stream."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, stable_offsets=True)
    table = bench.engine.table
    partition = SourcePartition("src", 0, "0", term=5, resume=b"at 5", next_ordinal=5)
    pipeline = replace(table.pipelines[PIPELINE], partitions=(partition,))
    link = bench.link_up()
    bench.do(TableChanged(replace(table, revision=9, pipelines={PIPELINE: pipeline})))
    return bench, link, bench.open_source()


def commits(bench):
    """Return the positions that the last event and the next second propose."""
    effects = [*bench.got(CommitPositions)]
    bench.do(Tick(), after_ms=1_000)
    effects += bench.got(CommitPositions)
    return [(one.ordinal, one.position) for effect in effects for one in effect.positions]


def test_a_gap_in_an_idle_partition_is_committed():
    bench, _, opened = reading()
    bench.do(SourceSkipped(opened.source, opened.stream, "0", 7, b"at 7"))
    assert commits(bench) == [(7, b"at 7")]


def test_a_gap_waits_for_the_records_before_it():
    bench, link, opened = reading()
    place = opened.source, opened.stream, "0"
    bench.do(SourceBatchRead(*place, *records_of("a"), b"at 6", write_u64([5])))
    bench.do(SourceSkipped(*place, 7, b"at 7"))
    assert commits(bench) == []
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert commits(bench) == [(7, b"at 7")]


def test_a_gap_that_is_stale_or_of_an_earlier_stream_is_ignored():
    bench, _, opened = reading()
    for stream, offset in ((opened.stream, 4), (opened.stream - 1, 9)):
        bench.do(SourceSkipped(opened.source, stream, "0", offset, b"wrong"))
        assert commits(bench) == []


def test_an_empty_gap_changes_the_position_at_which_a_rejected_partition_reopens():
    bench, _, opened = reading()
    place = opened.source, opened.stream, "0"
    bench.do(SourceSkipped(*place, 5, b"at 5 of a log"))
    bench.do(SourcePartitionFailed(*place, FailureKind.REJECT, "recreated"))
    bench.do(Tick(), after_ms=60_000)
    assert bench.one(OpenPartition).resume == b"at 5 of a log"
