"""A source's tables wait until the routers have their cuts, and replays must repeat those."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier.columns import write_u32, write_u64
from conveyor_sidecar.core.effects import (
    CommitPositions,
    Drained,
    GrantSourceCredit,
    Note,
    OpenPartition,
    OpenSource,
)
from conveyor_sidecar.core.events import (
    Drain,
    PositionRefusal,
    PositionsCommitted,
    PositionsFailed,
    SourceBatchRead,
    SourceFailed,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.source import cuts
from conveyor_sidecar.core.table import (
    NO_CUTS,
    CutPlan,
    PartitionKey,
    SourcePartition,
    Table,
    TableOutput,
)
from sidecar_harness.harness import PIPELINE, Harness

KEY = PartitionKey(PIPELINE, "src", "0")
MIB = 1024 * 1024


class Source(Harness):
    """A sidecar that reads one partition, and sends it to another sidecar."""

    def __init__(self, plan=NO_CUTS, output=TableOutput.WHOLE, stable=True):
        super().__init__(linger_ms=0)
        self.sent, self.request, self.commits = [], None, 0
        self.services_up("src")
        self.table("src>k", {"src": "me", "k": "other"}, stable_offsets=stable)
        self.link = self.link_up()
        partition = SourcePartition("src", 0, "0", term=5, cut_plan=plan)
        self.pipeline = replace(self.engine.table.pipelines[PIPELINE], partitions=(partition,))
        self.assign(output)
        self.open_source()

    def do(self, event, after_ms=0):
        effects = super().do(event, after_ms)
        self.sent += [offset for frame in self.said().data for offset in frame.offsets]
        for request in self.got(CommitPositions):
            self.request, self.commits = request, self.commits + 1
        return effects

    def assign(self, output):
        stages = self.pipeline.stages
        stages = {**stages, "src": replace(stages["src"], table_output=output)}
        pipelines = {PIPELINE: replace(self.pipeline, stages=stages)}
        self.do(TableChanged(Table(self.engine.table.revision + 1, pipelines)))

    def cut(self, first, end, rows=None, size=8):
        rows = [end - first] if rows is None else rows
        count = len(rows) or 1
        columns = write_u32([size] * count), b"%d" % end, write_u64(range(end - count, end))
        event = SourceBatchRead(self.source, self.stream, "0", bytes(size * count), *columns)
        self.do(replace(event, rows=write_u32(rows), first_offset=first))

    def commit(self):
        """Accept the open commit, and return its plan."""
        request, self.request = self.request, None
        self.do(PositionsCommitted(request.request_id))
        return request.positions[0].cut_plan

    @property
    def open(self):
        return self.engine.statistics().open[PIPELINE, "src"]


def test_tables_wait_in_order_and_share_a_commit():
    source = Source()
    source.cut(0, 10)
    source.cut(10, 20, [4, 6])
    source.cut(20, 21, [])  # A record that is not a table.
    source.cut(21, 30)
    assert (source.sent, source.open.records, source.open.cut_since_ms) == ([], 30, source.now_ms)
    assert source.commit() == CutPlan(((0, 10),), 10)
    assert source.sent == [9]
    assert source.commit() == CutPlan(((10, 20), (21, 30)), 30)
    assert (source.sent, source.open.cut_since_ms) == ([9, 18, 19, 20, 29], None)
    assert source.engine.statistics().stages[PIPELINE, "src"].read == 30


@pytest.mark.parametrize("step", [1, 20_000_000])
def test_single_rows_wait_for_no_commit_once_their_distance_is_known(step):
    source = Source()
    for row in range(200):
        source.cut(row * step, row * step + 1)
        assert row < 3 or source.sent[-1] == row * step
        if source.request:
            assert source.commit().horizon <= (row + 65) * step
    assert source.commits < 12


def test_a_table_below_the_readers_own_horizon_waits_for_its_range():
    source = Source()
    source.cut(0, 1)
    assert source.commit() == CutPlan((), 65)
    source.cut(1, 5)
    source.cut(5, 6)
    assert source.sent == [0]
    assert source.commit().ranges == ((1, 5),)
    assert source.sent == [0, 4, 5]


def test_records_that_are_not_tables_need_no_plan():
    source = Source()
    source.cut(0, 1, [])
    assert (source.sent, source.request) == ([0], None)


def test_a_failed_commit_is_retried_after_its_delay_and_a_rejected_one_discards_the_tables():
    source = Source()
    source.cut(0, 10)
    source.do(PositionsFailed(source.request.request_id, "no leader"))
    source.cut(10, 20)
    assert source.commits == 1
    source.do(Tick(), after_ms=250)
    assert source.request.positions[0].cut_plan.ranges == ((0, 10), (10, 20))
    source.do(PositionsCommitted(source.request.request_id, (PositionRefusal(KEY, 6),)))
    now = source.engine.statistics()
    assert (source.sent, now.records, now.bytes) == ([], 0, 0)


def test_an_inherited_plan_is_replayed_without_a_commit():
    plan = CutPlan(((0, 10), (11, 20)), 21)
    source = Source(plan)
    assert source.one(OpenPartition).cut_plan == plan
    source.cut(0, 10)
    source.do(SourceFailed(source.source, source.stream, "broken"))
    source.do(Tick(), after_ms=100)
    source.open_source()
    assert source.one(OpenPartition).cut_plan == CutPlan(((11, 20),), 21)
    for first, end in ((10, 11), (11, 20), (20, 21)):
        source.cut(first, end)
    assert (source.sent, source.commits) == ([9, 10, 19, 20], 0)


def test_a_reader_that_restarts_under_the_same_term_repeats_its_cuts():
    source = Source()
    source.cut(0, 10)
    source.commit()
    source.cut(10, 20)  # Its commit may or may not arrive.
    source.do(TableChanged(Table(50, {}, idle={KEY: 5})))
    source.assign(TableOutput.WHOLE)
    assert source.one(OpenPartition).cut_plan == CutPlan(((0, 10), (10, 20)), 20)
    source.open_source()
    source.cut(0, 10)
    source.commit()
    assert source.commit().ranges == ((0, 10), (10, 20))


@pytest.mark.parametrize(
    ("options", "cut", "words"),
    [
        ({"plan": CutPlan(((0, 10),), 10)}, (0, 15), "requires offsets 0 to 9 as one table"),
        ({"plan": CutPlan(((0, 10),), 10)}, (5, 10), "requires offsets 0 to 9 as one table"),
        ({"plan": CutPlan(((0, 10),), 10)}, (0, 1), "requires offsets 0 to 9 as one table"),
        ({"plan": CutPlan(((0, 10),), 10)}, (0, 1, []), "sent records with offsets 0 to 0"),
        ({"plan": CutPlan((), 10)}, (9, 15), "requires each row below offset 10 alone"),
        ({"stable": False}, (0, 5), "declare stable_offsets"),
        ({"output": TableOutput.ROWS}, (0, 5), "asks for rows"),
        ({}, (0, 5, [6]), "6 rows cannot have offsets 0 to 4"),
        ({}, (0, 5, [1]), "1 rows cannot have offsets 0 to 4"),
        ({}, (0, 5, [5, 0]), "a positive row count"),
    ],
)
def test_an_invalid_cut_fails_the_stream(options, cut, words):
    source = Source(**options)
    source.cut(*cut)
    assert words in source.one(Note).fields["reason"]
    assert (source.sent, source.request) == ([], None)


def test_rows_may_ignore_the_plan():
    source = Source(CutPlan(((0, 10),), 10), TableOutput.ROWS)
    source.cut(0, 1, [])
    assert source.sent == [0]


def test_the_stream_is_reopened_only_if_the_output_changes():
    source = Source()
    source.cut(0, 10)
    source.assign(TableOutput.WHOLE)
    assert not source.got(OpenSource)
    source.assign(TableOutput.ROWS)
    assert source.one(OpenSource).table_output is TableOutput.ROWS
    assert source.one(OpenPartition).resume == b"10"


def test_a_full_plan_holds_tables_until_the_position_advances(monkeypatch):
    monkeypatch.setattr(cuts, "RANGES_MAX", 2)
    source = Source()
    for first in range(0, 8, 2):
        source.cut(first, first + 2)
    source.commit()
    assert source.commit() == CutPlan(((2, 4),), 4)
    assert (source.sent, source.request, source.open.cut_since_ms) == ([1, 3], None, None)
    source.hear(source.link, LaneMessage(done=[Done(1, 1)]))
    assert source.commit() == CutPlan(((4, 6),), 6)


def test_several_large_tables_wait_for_one_commit_but_not_a_whole_budget():
    source = Source()
    count = 0
    while source.got(GrantSourceCredit):
        source.cut(10 * count, 10 * count + 10, size=2 * MIB)
        count += 1
    assert count == 5
    source.commit()
    source.commit()
    assert len(source.sent) == 5


def test_a_drain_sends_the_held_tables_first():
    source = Source()
    source.cut(0, 10)
    source.do(Drain())
    source.commit()
    assert (source.sent, source.got(Drained)) == ([9], [])
    source.hear(source.link, LaneMessage(done=[Done(1, 1)]))
    assert source.request.positions[0].ordinal == 10
    source.commit()
    assert source.got(Drained)


def test_uncommitted_counts_rows_and_not_their_sparse_offsets():
    source = Source()
    source.cut(0, 5_000, [7])
    source.commit()
    source.hear(source.link, LaneMessage(done=[Done(1, 1)]))
    assert source.open.uncommitted == 7
    source.do(Tick(), after_ms=5_000)
    source.commit()
    assert source.open.uncommitted == 0
