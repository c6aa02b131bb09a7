"""Transforms and sinks in the engine: calls, failures, dead letters and deduplication."""

from dataclasses import replace

import pytest

from conveyor_sidecar.core.context import FORMER_MAX
from conveyor_sidecar.core.effects import (
    CallService,
    CancelCall,
    CommitPositions,
    Note,
    StoreDeadLetter,
)
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    PositionsCommitted,
    ServiceDown,
    ServiceUp,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import DeadLetterReport, Done, LaneCredit, LaneMessage
from conveyor_sidecar.core.table import BatchPolicy, RetryPolicy, SourcePartition, Table
from sidecar_harness.harness import Harness, outputs_of

RETRY, REJECT, BUSY = FailureKind.RETRY, FailureKind.REJECT, FailureKind.BUSY


def transform(**options: object) -> tuple[Harness, str]:
    """Return a transform with open lanes to sidecars upstream and downstream."""
    bench = Harness(linger_ms=0)
    bench.services_up("t", concurrency=2)
    runs = {"src": "up", "t": "me", "k": "down"}
    bench.table("src>t>k", runs, **options)
    link = bench.link_up()
    bench.hello("src>t")
    return bench, link


def sink(concurrency: int = 2, **options: int) -> Harness:
    """Return a sink whose producer is another sidecar."""
    bench = Harness(**options)
    bench.services_up("k", concurrency=concurrency)
    bench.table("src>k", {"src": "up", "k": "me"})
    bench.hello("src>k")
    return bench


def fail(bench: Harness, *failures: Failure) -> None:
    bench.do(CallFinished(bench.one(CallService).call_id, None, failures))


def test_done_goes_home_only_when_the_outputs_are_done() -> None:
    """R1: a frame is acknowledged upstream only after its outputs are acknowledged."""
    bench, link = transform()
    bench.frame(1, "a", "b")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A", 0), ("B", 1))))
    assert bench.said(link).data[0].body == b"AB"
    assert not bench.said("in").done
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert bench.said("in").done == [Done(1, 1)]


def test_a_frame_that_is_filtered_altogether_is_done_at_once() -> None:
    """Filtered records are acknowledged and counted."""
    bench, _ = transform()
    bench.frame(1, "a", "b")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of()))
    assert bench.said("in").done == [Done(1, 1)]
    assert bench.engine.statistics().stages["p", "t"].filtered == 2


def test_what_is_open_is_told_with_its_size_and_age() -> None:
    """A stage reports the count, size and age of its open records."""
    bench, link = transform()
    bench.frame(1, "ab", "c")
    call = bench.one(CallService)
    began = bench.engine.statistics().now_ms
    bench.do(Tick(), after_ms=700)
    now = bench.engine.statistics(began + 1_000)
    held = now.open["p", "t"]
    assert (held.records, held.bytes, now.now_ms - (held.since_ms or 0)) == (2, 3, 1_000)
    bench.do(CallFinished(call.call_id, outputs_of(("A", 0), ("B", 1))))
    assert bench.engine.statistics().open["p", "t"].records == 2
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    held = bench.engine.statistics().open["p", "t"]
    assert (held.records, held.bytes, held.since_ms) == (0, 0, None)


def test_time_without_credit_is_counted() -> None:
    """The time for which outputs wait for credit is counted, as a sign of a slow consumer."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"})
    link = bench.link_up(records=0, size=0)
    bench.hello("src>t")
    bench.frame(1, "a")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A", 0))))
    began = bench.engine.statistics().now_ms
    assert bench.engine.statistics(began + 300).stages["p", "t"].credit_wait_ms == 300
    bench.hear(link, LaneMessage(credits=[LaneCredit(1, 10, 1_000)]), after_ms=500)
    assert bench.said(link).data
    later = bench.engine.statistics(began + 10_000)
    assert later.stages["p", "t"].credit_wait_ms == 500


def test_split_outputs_have_paths_of_their_own() -> None:
    """Two outputs of one record have different paths, and keep their parent's offset."""
    bench, link = transform()
    bench.frame(1, "a", "b")
    outputs = outputs_of(("A", 1), ("B", 1), ("C", 0))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs))
    frame = bench.said(link).data[0]
    assert list(frame.offsets) == [1, 1, 0]
    first, second, other = frame.paths
    assert first != second
    assert first == other


def test_fan_out_waits_for_all_branches() -> None:
    """A frame is acknowledged only after every branch has acknowledged it."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    runs = {"src": "up", "t": "me", "k": "down", "l": "down"}
    bench.table("src>t>k,t>l", runs)
    link = bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A", 0))))
    first, second = bench.said(link).data
    bench.hear(link, LaneMessage(done=[Done(first.lane, 1)]))
    assert not bench.said("in").done
    bench.hear(link, LaneMessage(done=[Done(second.lane, 1)]))
    assert bench.said("in").done == [Done(1, 1)]


def test_fan_in_tells_each_producer_of_its_own_frames() -> None:
    """Two producers share one call, and each gets acknowledgements for its own frames."""
    bench = Harness()
    bench.services_up("k")
    bench.table("a>k,b>k", {"a": "up", "b": "other", "k": "me"})
    bench.hello("a>k", link="from a")
    bench.hello("b>k", link="from b", boot="b-boot")
    bench.frame(1, "a0", link="from a")
    busy = bench.one(CallService)
    bench.frame(2, "a1", offsets=(1,), link="from a")
    bench.frame(1, "b0", link="from b", partition="1")
    bench.do(CallFinished(busy.call_id))
    assert bench.one(CallService).frame.body == b"a1b0"
    fail(bench, Failure(0, RETRY, "not now"))
    bench.do(Tick(), after_ms=20)
    assert bench.one(CallService).frame.body == b"a1"
    fail(bench)
    assert bench.said("from a").done == [Done(1, 2)]
    assert bench.said("from b").done == [Done(1, 1)]


def test_a_partly_failed_batch_is_split() -> None:
    """Written records are acknowledged, and only the failed one is retried."""
    bench = sink()
    bench.frame(1, "a", "b", "c")
    fail(bench, Failure(1, RETRY, "deadlock"))
    assert not bench.got(CallService)
    bench.do(Tick(), after_ms=10)
    again = bench.one(CallService)
    assert (again.frame.body, again.attempt) == (b"b", 2)
    bench.do(CallFinished(again.call_id))
    assert bench.said("in").done == [Done(1, 1)]


def test_attempts_exhausted_end_as_a_dead_letter_with_the_reason() -> None:
    """After the last attempt, the record and its reason are stored before it is acknowledged."""
    bench = sink()
    bench.frame(1, "poison")
    for _ in range(2):
        fail(bench, Failure(0, RETRY, "no"))
        bench.do(Tick(), after_ms=100)
    fail(bench, Failure(0, RETRY, "constraint", "trace"))
    letter = bench.one(StoreDeadLetter)
    assert (letter.frame.body, letter.attempts) == (b"poison", 3)
    assert (letter.failures[0].reason, letter.failures[0].detail) == ("constraint", "trace")
    assert not bench.said("in").done
    bench.do(DeadLetterStored(letter.letter_id))
    report = DeadLetterReport(1, {(letter.frame.origins[0], 0)})
    assert bench.said("in").done == [Done(1, 1, reports=(report,), reports_total=1)]


def test_a_rejected_record_is_never_tried_again() -> None:
    """Rejected records are dead-lettered at the first attempt, each with its own reason."""
    bench = sink()
    bench.frame(1, "a", "b", "c")
    fail(bench, Failure(2, REJECT, "late"), Failure(0, REJECT, "early"))
    letter = bench.one(StoreDeadLetter)
    assert letter.frame.body == b"ac"
    assert [(f.index, f.reason) for f in letter.failures] == [(0, "early"), (1, "late")]
    assert bench.engine.statistics().stages["p", "k"].written == 1


@pytest.mark.parametrize("kind", [CallFailureKind.BUSY, CallFailureKind.UNREACHABLE])
def test_a_call_that_is_refused_does_not_count_as_an_attempt(kind: CallFailureKind) -> None:
    """A busy or unreachable service says nothing about the records, so no attempt is used."""
    bench = sink()
    bench.frame(1, "a")
    for _ in range(20):
        bench.do(CallFailed(bench.one(CallService).call_id, kind, "later"))
        assert not bench.got(StoreDeadLetter)
        bench.do(Tick(), after_ms=10_000)
    assert bench.one(CallService).attempt == 1


def test_busy_does_not_count_as_an_attempt() -> None:
    """A destination may stay busy indefinitely without using up attempts."""
    bench = sink()
    bench.frame(1, "a")
    for _ in range(20):
        fail(bench, Failure(0, BUSY, "throttled"))
        assert not bench.got(StoreDeadLetter)
        bench.do(Tick(), after_ms=20_000)
        assert bench.one(CallService).attempt == 1


def test_a_service_that_never_returns_is_given_up_and_tried_again() -> None:
    """The engine enforces the deadline itself, and ignores a late response."""
    bench = sink()
    bench.frame(1, "a")
    first = bench.one(CallService)
    bench.do(Tick(), after_ms=31_000)
    assert bench.one(CancelCall).call_id == first.call_id
    bench.do(Tick(), after_ms=100)
    again = bench.one(CallService)
    assert again.attempt == 2
    bench.do(CallFinished(first.call_id))
    assert not bench.said("in").done


def test_a_call_with_several_records_has_more_time_and_is_named_when_it_is_given_up() -> None:
    """A batch gets a longer deadline and a logged timeout, because a retry repeats its work."""
    bench = sink()
    bench.frame(1, *"abcdefghij")
    call = bench.one(CallService)
    assert (call.timeout_ms, call.deadline_ms) == (30_000, 60_000)
    bench.do(Tick(), after_ms=59_000)
    assert not bench.got(CancelCall)
    bench.do(Tick(), after_ms=2_000)
    (note,) = bench.got(Note)
    assert "no response to a call of 10 records within 60 s" in str(note.fields["reason"])
    assert "`timeout`" in str(note.fields["reason"])
    assert bench.one(CancelCall).reason == note.fields["reason"]
    assert bench.engine.statistics().stages["p", "k"].calls_late == 1


def test_a_service_is_asked_for_as_much_as_it_manages() -> None:
    """The first call has one record, and later sizes follow the duration of calls."""
    bench = sink(concurrency=1, first_call_records=1)
    bench.frame(1, *map(chr, range(48, 108)))
    sizes = []
    while calls := bench.got(CallService):
        (call,) = calls
        sizes.append(call.frame.count)
        bench.do(CallFinished(call.call_id), after_ms=200 * call.frame.count)
    assert sizes == [1, 2, 4, *[5] * 10, 3]
    assert bench.said("in").done == [Done(1, 1)]


def test_a_stage_that_was_paused_goes_on_with_calls_as_large_as_before() -> None:
    """The learned call size survives a pause."""
    bench = sink(concurrency=1, first_call_records=1)
    bench.frame(1, *map(chr, range(48, 108)))
    while calls := bench.got(CallService):
        bench.do(CallFinished(calls[0].call_id), after_ms=200 * calls[0].frame.count)
    bench.do(TableChanged(Table(2, {})))
    bench.table("src>k", {"src": "up", "k": "me"}, revision=3, terms={"k": 2})
    bench.hello("src>k", terms=(1, 2))
    bench.frame(1, *map(chr, range(48, 108)))
    assert bench.one(CallService).frame.count == 5


def test_records_that_a_service_gives_back_come_next_and_lose_no_attempt() -> None:
    """Records that a service returns unprocessed go first in the next call, as no retry."""
    bench = sink(concurrency=1)
    bench.frame(1, *"abcde")
    first = bench.one(CallService)
    bench.frame(2, *"fg", offsets=(5, 6))
    given_back = [Failure(place, FailureKind.NOT_BEGUN, "") for place in (2, 3, 4)]
    bench.do(CallFinished(first.call_id, None, tuple(given_back)))
    again = bench.one(CallService)
    assert (again.frame.body[:3], again.attempt) == (b"cde", 1)
    counters = bench.engine.statistics().stages["p", "k"]
    assert (counters.written, counters.retried) == (2, 0)


def test_a_service_that_begins_with_nothing_is_not_called_at_once() -> None:
    """If a service processes nothing, the next call is delayed to avoid a busy loop."""
    bench = sink()
    bench.frame(1, *"ab")
    given_back = [Failure(place, FailureKind.NOT_BEGUN, "") for place in (0, 1)]
    bench.do(CallFinished(bench.one(CallService).call_id, None, tuple(given_back)))
    assert not bench.got(CallService)
    bench.do(Tick(), after_ms=100)
    assert bench.one(CallService).attempt == 1


def test_one_poisonous_record_takes_no_other_with_it() -> None:
    """Failed calls are split until the poison record is isolated."""
    bench = sink()
    bench.frame(1, *"abcdefghij")
    calls, letters, written = [bench.one(CallService)], [], b""
    while calls:
        call = calls.pop(0)
        if b"g" in call.frame.body:
            bench.do(CallFailed(call.call_id, CallFailureKind.LOST, "the process died"))
        else:
            written += call.frame.body
            bench.do(CallFinished(call.call_id))
        calls += bench.got(CallService)
        letters += bench.got(StoreDeadLetter)
        if not calls:
            bench.do(Tick(), after_ms=1_000)
            calls += bench.got(CallService)
    assert sorted(written) == sorted(b"abcdefhij")
    (letter,) = letters
    assert (letter.frame.body, letter.attempts) == (b"g", 3)
    assert letter.failures[0].reason.endswith("crashed 2 times on this record: the process died")


@pytest.mark.parametrize("attempts", [1, 2, 5])
@pytest.mark.parametrize("shared", [True, False], ids=["raised", "failed"])
def test_what_a_batch_raises_takes_nobody_but_its_cause(shared: bool, attempts: int) -> None:
    """If a batch handler raises for one record, the others are written, however it is reported."""
    bench = Harness()
    bench.services_up("k", concurrency=2)
    bench.table("src>k", {"src": "up", "k": "me"}, retry=RetryPolicy(attempts, 10, 20))
    bench.hello("src>k")
    bench.frame(1, *"abcdefghijklmnopqrst")
    calls, letters, written, made = [bench.one(CallService)], [], b"", 0
    while calls:
        call = calls.pop(0)
        made += 1
        assert made < 50
        if b"g" not in call.frame.body:
            written += call.frame.body
            bench.do(CallFinished(call.call_id))
        elif shared:
            together = call.frame.count > 1
            failures = [
                Failure(place, RETRY, "KeyError: 'g'", "the trace", shared=together)
                for place in range(call.frame.count)
            ]
            bench.do(CallFinished(call.call_id, None, tuple(failures)))
        else:
            bench.do(CallFailed(call.call_id, CallFailureKind.ERROR, "KeyError: 'g'", "the trace"))
        calls += bench.got(CallService)
        letters += bench.got(StoreDeadLetter)
        if not calls:
            bench.do(Tick(), after_ms=1_000)
            calls += bench.got(CallService)
    assert sorted(written) == sorted(b"abcdefhijklmnopqrst")
    (letter,) = letters
    assert (letter.frame.body, letter.attempts) == (b"g", attempts)
    assert (letter.failures[0].reason, letter.failures[0].detail) == ("KeyError: 'g'", "the trace")


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (outputs_of(("A", 5)), "names record 5 as its parent"),
        (None, "got a sink's response"),
    ],
)
def test_garbage_ends_as_a_dead_letter_with_a_clear_reason(answer: object, text: str) -> None:
    """An invalid response is discarded, and the final dead letter says what was wrong."""
    bench, _ = transform()
    bench.frame(1, "a")
    for _ in range(3):
        bench.do(CallFinished(bench.one(CallService).call_id, answer))
        assert not bench.said("in").done
        letters = bench.got(StoreDeadLetter)
        if not letters:
            bench.do(Tick(), after_ms=100)
    assert text in letters[0].failures[0].reason
    assert "violated the contract" in letters[0].failures[0].reason


def test_nothing_is_called_while_the_service_is_down() -> None:
    """Records wait while the service is down, without using up attempts."""
    bench = sink()
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.do(ServiceDown("me/k"))
    bench.do(CallFailed(call.call_id, CallFailureKind.UNREACHABLE, "refused"))
    bench.do(Tick(), after_ms=60_000)
    assert not bench.got(CallService)
    bench.services_up("k")
    assert bench.one(CallService).attempt == 1


def test_a_service_is_in_use_until_what_it_made_has_ended() -> None:
    """A service is in use while it has calls or outputs in flight, but not for queued records."""
    bench, link = transform(batch=BatchPolicy(records=1))
    assert not bench.engine.service_in_use("me/t")
    bench.frame(1, "a", "b", "c")
    first, second = bench.got(CallService)
    bench.do(ServiceDown("me/t"))
    bench.do(CallFinished(first.call_id, outputs_of(("A", 0))))
    assert not bench.got(CallService)
    bench.do(CallFinished(second.call_id, outputs_of()))
    assert bench.engine.service_in_use("me/t")
    assert not bench.engine.service_in_use("me/other")
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert not bench.engine.service_in_use("me/t")


def test_a_source_is_in_use_until_its_position_is_committed() -> None:
    """A source is in use until it has committed, so its partitions move without duplicates."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    partition = SourcePartition("src", 0, "0", 1)
    bench.table("src>k", {"src": "me", "k": "down"}, partitions=(partition,))
    bench.open_source()
    link = bench.link_up()
    assert not bench.engine.service_in_use("me/src")
    bench.read("a")
    bench.do(ServiceDown("me/src"))
    assert bench.engine.service_in_use("me/src")
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert bench.engine.service_in_use("me/src")
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    assert not bench.engine.service_in_use("me/src")


def test_waiting_frames_are_merged_up_to_the_batch() -> None:
    """Frames queued for a busy service share one call, and all are acknowledged."""
    bench = sink()
    for sequence in range(1, 5):
        bench.frame(sequence, f"r{sequence}", offsets=(sequence,))
        if sequence == 1:
            first = bench.one(CallService)
        if sequence == 2:
            second = bench.one(CallService)
    bench.do(CallFinished(first.call_id))
    merged = bench.one(CallService)
    assert merged.frame.body == b"r3r4"
    bench.do(CallFinished(second.call_id))
    bench.do(CallFinished(merged.call_id))
    assert bench.said("in").done == [Done(1, 4)]


def test_a_repeated_record_at_a_sink_is_written_once_and_waits() -> None:
    """R4 and R5 across lanes: a duplicate is not written, and is acknowledged with the original."""
    bench = sink()
    bench.frame(1, "a", "b", offsets=(1, 2))
    first = bench.one(CallService)
    bench.hello("src>k", link="in2", producer=1, boot="other-boot")
    bench.frame(1, "b", offsets=(2,), link="in2")
    assert not bench.got(CallService)
    assert not bench.said("in2").done
    bench.do(CallFinished(first.call_id))
    assert bench.said("in2").done == [Done(1, 1)]
    bench.frame(2, "a", offsets=(1,), link="in2")
    assert bench.said("in2").done == [Done(1, 2)]
    assert bench.engine.statistics().stages["p", "k"].duplicates == 2


def test_credit_stops_when_the_service_is_slow() -> None:
    """Without responses, credit never exceeds what the stage may hold."""
    bench = Harness(stage_records_max=8, frame_records=2)
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    answer = bench.hello("src>k")
    assert answer.credit is not None
    limit = answer.credit.records_limit
    sequence = sent = 0
    while sent < limit:
        sequence += 1
        bench.frame(sequence, "x", "y", offsets=(sent, sent + 1))
        sent += 2
        for credit in bench.said("in").credits:
            limit = credit.records_limit
    assert sent <= 8


def test_former_pipelines_and_processes_are_forgotten_in_time() -> None:
    """Only the most recent former pipelines and processes are remembered."""
    bench = sink()
    (pipeline,) = bench.engine.table.pipelines.values()
    context = bench.engine._context
    first = context.stages[pipeline.name, "k"]
    for number in range(1, FORMER_MAX + 10):
        bench.do(ServiceDown("me/k"))
        bench.do(ServiceUp("me/k", process=f"process {number}"))
        other = replace(pipeline, name=f"other {number}")
        present = {pipeline.name: pipeline, other.name: other}
        bench.do(TableChanged(Table(1 + number, present)))
    assert len(context.stages) == FORMER_MAX + len(present)
    assert context.stages[pipeline.name, "k"] is first
    assert len(context.processes) == FORMER_MAX + 1
    assert f"process {number - 1}" in context.processes
    assert "process 1" not in context.processes


def test_a_call_that_is_too_large_is_halved_at_once_and_its_size_remembered() -> None:
    """An oversize call is halved without using an attempt, and later calls stay that small."""
    bench = sink()
    bench.frame(1, "aaaa", "bbbb", "cccc", "dddd")
    bench.do(CallFailed(bench.one(CallService).call_id, CallFailureKind.TOO_LARGE, "12 vs. 8"))
    bench.do(Tick())
    calls = bench.got(CallService)
    assert [(call.frame.body, call.attempt) for call in calls] == [
        (b"aaaabbbb", 1),
        (b"ccccdddd", 1),
    ]
    for call in calls:
        bench.do(CallFinished(call.call_id))
    bench.frame(2, "eeee", "ffff", "gggg", offsets=range(4, 7))
    assert [call.frame.body for call in bench.got(CallService)] == [b"eeeeffff", b"gggg"]


def test_a_record_that_is_too_large_is_a_dead_letter_and_makes_no_other_call_small() -> None:
    """One oversize record does not shrink other calls, since its response may be the cause."""
    bench = sink()
    bench.frame(1, "abcdefgh")
    bench.do(CallFinished(bench.one(CallService).call_id))
    bench.frame(2, "x", "y", offsets=(1, 2))
    bench.do(CallFailed(bench.one(CallService).call_id, CallFailureKind.TOO_LARGE, "5 vs. 4"))
    bench.do(Tick())
    calls = bench.got(CallService)
    bench.do(CallFailed(calls[0].call_id, CallFailureKind.TOO_LARGE, "5 vs. 4"))
    (failure,) = bench.one(StoreDeadLetter).failures
    assert failure.kind is REJECT
    assert failure.reason == "the record (1 bytes) is too large for the service: 5 vs. 4"
    bench.do(CallFinished(calls[1].call_id))
    bench.frame(3, "cd", "ef", offsets=(3, 4))
    assert bench.one(CallService).frame.body == b"cdef"
