"""What a source and its sidecar tell each other besides records."""

from dataclasses import replace

from conveyor_sdk.carrier.columns import write_u64
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.core.effects import (
    CloseSource,
    CommitPositions,
    EndedUpTo,
    OpenPartition,
    StoreDeadLetter,
)
from conveyor_sidecar.core.event_time.watermark import Flow
from conveyor_sidecar.core.events import (
    DeadLetterStored,
    Oversize,
    PositionsCommitted,
    ServiceDown,
    ServiceUp,
    SourceBacklog,
    SourceBatchRead,
    SourceFailed,
    SourceFinished,
    SourceSkipped,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import SourcePartition, WatermarkPolicy
from conveyor_sidecar.dead_letters.writer import letters_of
from sidecar_harness.harness import PIPELINE, Harness, records_of


class Bench(Harness):
    """A sidecar that resumes the partitions "0" and "1" of `src`. It logs all effects."""

    def __init__(self, *, hears_early=False, **stage_options):
        super().__init__(linger_ms=0)
        self.log = []
        self.do(ServiceUp("me/src", hears_early=hears_early))
        self.table("src>k", {"src": "me", "k": "other"}, **stage_options)
        self.link = self.link_up()
        self.assign("0", "1")
        self.open_source()

    def do(self, event, after_ms=0):
        self.log += super().do(event, after_ms)
        return self.effects

    def assign(self, *names, **changes):
        table = self.engine.table
        partitions = [
            SourcePartition(
                "src", 0, name, term=5, resume=b"stored", from_start=False, next_ordinal=5
            )
            for name in names
        ]
        pipeline = table.pipelines[PIPELINE]
        stages = {**pipeline.stages, "src": replace(pipeline.stages["src"], **changes)}
        pipeline = replace(pipeline, partitions=tuple(partitions), stages=stages)
        self.do(
            TableChanged(
                replace(table, revision=table.revision + 1, pipelines={PIPELINE: pipeline})
            )
        )

    def advance(self, position):
        self.do(SourceSkipped(self.source, self.stream, "0", None, position))

    def acknowledge(self, frame):
        self.hear(self.link, LaneMessage(done=[Done(1, frame)]))

    def taken(self, kind):
        """Wait a second, and return the effects of a type since the last such call."""
        self.do(Tick(), after_ms=1_000)
        found = [effect for effect in self.log if isinstance(effect, kind)]
        self.log = [effect for effect in self.log if not isinstance(effect, kind)]
        return found

    def commit(self):
        """Accept all commits, and return their ordinals, positions and whether they finish."""
        found = []
        while requests := self.taken(CommitPositions):
            for request in requests:
                found += [(one.ordinal, one.position, one.finished) for one in request.positions]
                self.do(PositionsCommitted(request.request_id))
        return found

    def ended(self):
        return [effect.position for effect in self.taken(EndedUpTo)]

    def reopened(self):
        """Break the stream, and return `resume` and `committed` of partition "0" on the next."""
        self.taken(OpenPartition)
        self.do(SourceFailed(self.source, self.stream, "broken"))
        [opened] = [one for one in self.taken(OpenPartition) if one.partition == "0"]
        self.stream = opened.stream
        return opened.resume, opened.committed

    @property
    def backlog(self):
        return self.engine.statistics().open[PIPELINE, "src"].source_backlog


def test_an_opaque_position_without_records_takes_an_ordinal_and_is_committed():
    bench = Bench()
    bench.advance(b"idle")
    assert bench.commit() == [(6, b"idle", False)]
    assert bench.ended() == [b"idle"]


def test_positions_wait_for_earlier_records_and_share_one_entry():
    bench = Bench()
    bench.read("a", position=b"a")
    for number in range(1_000):
        bench.advance(b"idle %d" % number)
    bench.do(SourceFinished(bench.source, bench.stream, "0"))
    assert bench.commit() == []
    bench.acknowledge(1)
    assert bench.commit() == [(7, b"idle 999", True)]


def test_a_partition_that_only_advances_becomes_idle():
    bench = Bench(watermark=WatermarkPolicy(disorder_ms=0, idle_ms=2_000))
    bench.assign("0")
    for number in range(200):  # Longer than the previous owner's watermark is waited for.
        bench.advance(b"%d" % number)
        bench.do(Tick(), after_ms=200)
    assert bench.engine.statistics().watermarks[PIPELINE, "src"].watermark.flow is Flow.IDLE


def test_a_reopened_partition_names_the_committed_position_and_not_the_read_one():
    bench = Bench()
    bench.read("a", position=b"a")
    bench.read("b", position=b"b")
    assert bench.reopened() == (b"b", b"stored")
    bench.acknowledge(1)
    assert bench.reopened() == (b"b", b"stored")
    assert bench.ended() == []
    bench.commit()
    assert bench.reopened() == (b"b", b"a")


def test_a_source_that_hears_early_needs_no_router_and_is_never_told_of_an_older_position():
    bench = Bench(hears_early=True)
    for name in "abc":
        bench.read(name, position=name.encode())
    bench.acknowledge(1)
    bench.acknowledge(2)
    assert bench.ended() == [b"a", b"b"]
    assert bench.reopened() == (b"c", b"b")
    assert bench.commit()[-1] == (7, b"b", False)
    assert bench.ended() == []


def test_a_source_with_stable_offsets_never_hears_early():
    bench = Bench(hears_early=True, stable_offsets=True)
    place = bench.source, bench.stream, "0"
    bench.do(SourceBatchRead(*place, *records_of("a"), b"at 6", write_u64([5])))
    bench.acknowledge(1)
    assert bench.ended() == []
    bench.commit()
    assert bench.ended() == [b"at 6"]


def test_the_backlog_is_the_sum_over_the_partitions_that_are_read_here():
    bench = Bench()
    assert bench.backlog is None
    for name, records in (("0", 9), ("0", 7), ("1", 30), ("unknown", 500)):
        bench.do(SourceBacklog(bench.source, bench.stream, name, records))
    assert bench.backlog == 37
    bench.assign("0")
    assert bench.backlog == 7
    bench.do(SourceFinished(bench.source, bench.stream, "0"))
    assert bench.backlog == 0


def test_unreadable_input_is_committed_only_once_its_dead_letter_has_the_bytes():
    bench = Bench()
    before = bench.engine.statistics().bytes
    record = record_pb2.Record(payload=b"\xff\0", key=b"k").SerializeToString()
    tombstone = Oversize(0, 0, reason="not Avro", record=record)
    place = bench.source, bench.stream, "0"
    bench.do(SourceBatchRead(*place, b"", b"", b"bad", oversize=(tombstone,)))
    effect = bench.one(StoreDeadLetter)
    [letter] = letters_of(effect, 0)
    assert (letter.record, letter.kind, letter.size) == (record, "reject", len(record))
    assert bench.engine.statistics().bytes == before + len(record)
    assert bench.commit() == []
    bench.do(DeadLetterStored(effect.letter_id))
    assert bench.commit() == [(6, b"bad", False)]
    assert bench.engine.statistics().bytes == before


def test_a_seek_reopens_the_stream_so_that_the_source_learns_of_it():
    bench = Bench()
    bench.assign("0", "1")
    assert not bench.got(CloseSource)
    bench.assign("0", "1", seeks=1)
    assert bench.one(CloseSource).stream == bench.stream


def test_latency_is_measured_until_each_batchs_own_acknowledgement():
    bench = Bench()
    latency = bench.engine.statistics().stages[PIPELINE, "src"].latency
    bench.read("a", position=b"a")
    bench.read("b", "c", position=b"c")
    bench.advance(b"idle")
    bench.do(Tick(), after_ms=30)
    bench.acknowledge(1)
    bench.do(Tick(), after_ms=470)
    bench.acknowledge(2)
    assert (latency.records, latency.sum_ms) == ({32: 1, 500: 2}, 1_030)


def test_a_new_reader_has_time_to_connect_before_its_service_is_reported_as_down():
    bench = Bench()
    bench.do(ServiceDown("me/src", "not connected yet"))
    assert not bench.engine.statistics().open[PIPELINE, "src"].deserted
    bench.do(Tick(), after_ms=2_000)
    assert bench.engine.statistics().open[PIPELINE, "src"].deserted
