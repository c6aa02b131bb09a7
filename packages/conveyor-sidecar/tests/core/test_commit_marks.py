"""The engine reports dead letters upstream, and sends commit marks downstream."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.effects import CallService, CommitPositions, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    PositionsCommitted,
    Redeliver,
    ServiceUp,
    SourceFinished,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.lanes.mark_barrier import TIMEOUT_MS
from conveyor_sidecar.core.messages import (
    DeadLetterReport,
    Done,
    LaneCommitMark,
    LaneMessage,
    MarkBarrier,
)
from conveyor_sidecar.core.redrive_ids import call_progress, service_frame, wrapped
from conveyor_sidecar.core.stage.service_marks import IDLE_MS
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.harness import PIPELINE, Harness, frame_of, outputs_of

ORIGIN = Origin(PIPELINE, "src", "0", term=5)
RECEIVED = frame_of("a").origins[0]


def source(exactly_once=False):
    """A source sidecar that has sent the records 0 to 2 to another sidecar."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"})
    table = bench.engine.table
    pipeline = replace(
        table.pipelines[PIPELINE],
        partitions=(SourcePartition("src", 0, "0", term=5),),
        is_exactly_once=exactly_once,
    )
    link = bench.link_up()
    bench.do(TableChanged(replace(table, revision=9, pipelines={PIPELINE: pipeline})))
    opened = bench.open_source()
    bench.read("a", "b", "c")
    return bench, link, opened


def commit(bench, link, done):
    """Acknowledge and commit; return the mark that follows."""
    bench.hear(link, LaneMessage(done=[done]))
    assert not bench.said(link).commit_marks
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    (said,) = bench.said(link).commit_marks
    return said.mark


def sink(commit_marks=True, transactional=True):
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/k", 1, transactional=transactional, commit_marks=commit_marks))
    bench.table("src>k", {"src": "other", "k": "me"})
    bench.hello("src>k")
    return bench


def hear_mark(bench, mark, **more):
    bench.hear("in", LaneMessage(commit_marks=[LaneCommitMark(1, mark)], **more))


@pytest.mark.parametrize(
    ("reports", "total", "complete"),
    [
        ((), 0, ((0, 3),)),
        ((DeadLetterReport(1, {(ORIGIN, 1)}),), 1, ((0, 1), (2, 3))),
        ((DeadLetterReport(1, set(), unknown=True),), 1, ()),
        pytest.param((), 1, (), id="a report was lost"),
        pytest.param((), None, (), id="the consumer sends no reports"),
    ],
)
def test_a_mark_calls_only_records_without_a_dead_letter_complete(reports, total, complete):
    bench, link, _ = source()
    mark = commit(bench, link, Done(1, 1, reports=reports, reports_total=total))
    assert (mark.origin, mark.committed, mark.complete) == (ORIGIN, 3, complete)


@pytest.mark.parametrize("comes_back", [True, False])
def test_the_end_is_committed_after_the_barrier_or_its_timeout(comes_back):
    bench, link, opened = source(exactly_once=True)
    bench.do(SourceFinished(opened.source, opened.stream, "0"))
    assert commit(bench, link, Done(1, 1)).is_last
    (barrier,) = bench.said(link).barriers
    assert not bench.got(CommitPositions)
    if comes_back:
        bench.hear(link, LaneMessage(barriers_passed=[barrier]))
    else:
        bench.do(Tick(), after_ms=TIMEOUT_MS)
    assert bench.one(CommitPositions).positions[0].finished


def test_a_duplicate_of_a_dead_lettered_record_is_reported_too():
    bench = sink()
    bench.frame(1, "a")
    bench.do(
        CallFinished(bench.one(CallService).call_id, None, (Failure(0, FailureKind.REJECT, "no"),))
    )
    bench.do(DeadLetterStored(bench.one(StoreDeadLetter).letter_id))
    bench.frame(2, "a")
    (done,) = bench.said("in").done
    assert done.reports == (DeadLetterReport(2, {(RECEIVED, 0)}),)


@pytest.mark.parametrize("has_mark", [True, False])
def test_a_dead_letter_keeps_its_id_unless_the_source_sidecar_sends_no_marks(has_mark):
    bench = sink()
    if has_mark:
        hear_mark(bench, CommitMark(RECEIVED))
    bench.frame(1, "a")
    rejected = (Failure(0, FailureKind.REJECT, "no"),)
    bench.do(CallFinished(bench.one(CallService).call_id, None, rejected))
    assert bench.one(StoreDeadLetter).keeps_ids == has_mark


def test_the_end_of_input_is_never_marked_before_it_is_committed():
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/t", 1, transactional=True))
    bench.table("src>t>k", {"t": "me", "k": "other"}, partitions=(SourcePartition("t", 0, "0", 5),))
    first, link = bench.one(CallService), bench.link_up()
    bench.do(CallFinished(first.call_id, outputs_of(("a", 0))))
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of()))
    assert bench.one(CallService).stable == [0]


def test_a_redrive_of_an_earlier_term_comes_with_the_mark_of_the_current_one():
    bench, mark = sink(), CommitMark(RECEIVED._replace(term=9), replays_from=0)
    hear_mark(bench, mark)
    bench.do(Redeliver(1, PIPELINE, "k", replace(frame_of("a"), origins=(wrapped(RECEIVED, 3),))))
    assert bench.one(CallService).commit_marks == [mark]


def test_a_mark_travels_with_the_next_call_and_only_once():
    bench, mark = sink(), CommitMark(RECEIVED, 4, ((0, 4),))
    hear_mark(bench, mark)
    assert not bench.got(CallService)
    bench.frame(1, "a", offsets=(4,))
    call = bench.one(CallService)
    assert (call.commit_marks, call.stable) == ([mark], [0])
    bench.do(CallFinished(call.call_id))
    bench.do(Tick(), after_ms=IDLE_MS)
    assert not bench.got(CallService)


def test_an_idle_service_gets_a_mark_in_a_call_without_records_until_it_responds():
    bench, mark = sink(), CommitMark(RECEIVED, 4)
    hear_mark(bench, mark)
    for _ in range(2):
        bench.do(Tick(), after_ms=IDLE_MS)
        call = bench.one(CallService)
        assert (call.frame.count, call.commit_marks) == (0, [mark])
        bench.do(CallFailed(call.call_id, CallFailureKind.UNREACHABLE, "down"))


def test_a_barrier_returns_when_the_service_has_the_marks():
    bench, barrier = sink(), MarkBarrier(1, 7)
    hear_mark(bench, CommitMark(RECEIVED, 4), barriers=[barrier])
    assert not bench.said("in").barriers_passed
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.said("in").barriers_passed == [barrier]


def test_a_service_without_commit_marks_is_told_the_committed_offset():
    bench = sink(commit_marks=False)
    hear_mark(bench, CommitMark(RECEIVED, 4))
    bench.frame(1, "a", offsets=(9,))
    call = bench.one(CallService)
    assert (call.commit_marks, call.stable) == (None, [4])


@pytest.mark.parametrize(
    ("transactional", "commit_marks", "keeps_id"),
    [(False, False, True), (True, True, True), (True, False, False)],
)
def test_the_id_of_a_redriven_record(transactional, commit_marks, keeps_id):
    """An older transactional service would ignore the original ID, which is below its mark."""
    bench, first = sink(commit_marks, transactional), frame_of("a")
    bench.do(Redeliver(1, PIPELINE, "k", replace(first, origins=(wrapped(RECEIVED, 3),))))
    call = bench.one(CallService)
    assert (service_frame(call).lineage() == first.lineage()) == keeps_id
    if commit_marks:
        assert call_progress(call).redriven == {int.from_bytes(first.lineage())}
