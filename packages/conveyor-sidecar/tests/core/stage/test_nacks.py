"""Records that fail on one instance are retried on another."""

import itertools
from dataclasses import replace

from conveyor_sidecar.core.effects import CallService, Note, OpenLink, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    LinkDown,
    LinkUp,
    Tick,
)
from conveyor_sidecar.core.messages import (
    Done,
    End,
    Hello,
    LaneMessage,
    LaneOpen,
    Nack,
    NackTaken,
    StageInstance,
)
from conveyor_sidecar.core.table import RetryPolicy, SourcePartition
from sidecar_harness.harness import Harness, frame_of

MINE = SourcePartition("src", 0, "0", 1)
BROKEN = Failure(0, FailureKind.RETRY, "no database")


def sink(*others: str, takes_nacks: bool = True) -> Harness:
    """Return the first instance of a sink, whose other instances run elsewhere."""
    bench = Harness()
    bench.services_up("k")
    runs = {"src": "up", "k": "me"} | {f"k.{n + 1}": other for n, other in enumerate(others)}
    bench.table("src>k", runs)
    hello(bench, takes_nacks)
    return bench


def hello(bench: Harness, takes_nacks: bool = True, link: str = "in") -> None:
    ends = StageInstance("src", 0, 1), StageInstance("k", 0, 1)
    opening = LaneOpen(1, "p", 1, "src>k", *ends, 1, 1, takes_nacks=takes_nacks)
    bench.hear(link, LaneMessage(hello=Hello("up", "up-boot", [opening])))


def fails(bench: Harness, *failures: Failure) -> None:
    bench.do(CallFinished(bench.one(CallService).call_id, None, failures))
    assert not bench.got(CallService)


def test_a_record_that_failed_goes_back_after_its_back_off() -> None:
    """A failed record is nacked after its backoff, and its frame completes once that is taken."""
    bench = sink("other")
    bench.frame(1, *"abc")
    fails(bench, replace(BROKEN, index=1))
    assert not bench.said("in").nacks
    bench.do(Tick(), after_ms=10)
    (nack,) = bench.said("in").nacks
    assert (nack.sequence, list(nack.places), nack.attempt) == (1, [1], 2)
    assert nack.reason == "no database"
    assert not bench.got(CallService)
    assert not bench.said("in").done
    bench.hear("in", LaneMessage(taken=[NackTaken(1, nack.number)]))
    assert bench.said("in").done == [Done(1, 1)]
    assert bench.engine.statistics().records == 0
    assert bench.engine.statistics().bytes == 0


def test_a_record_that_comes_back_to_a_sink_is_no_repetition() -> None:
    """A nacked record that returns to the same sink is not treated as a duplicate."""
    bench = sink("other")
    bench.frame(1, *"abc")
    fails(bench, replace(BROKEN, index=1))
    bench.do(Tick(), after_ms=10)
    (nack,) = bench.said("in").nacks
    again = replace(
        frame_of("b", offsets=(1,)), lane=1, sequence=2, producer_term=1, attempt=nack.attempt
    )
    bench.hear("in", LaneMessage(taken=[NackTaken(1, nack.number)], data=[again]))
    call = bench.one(CallService)
    assert (call.frame.body, call.attempt) == (b"b", 2)


def test_attempts_count_wherever_they_are_made() -> None:
    """Attempts on all instances count, and the last one dead-letters the record."""
    bench = sink("other")
    bench.frame(1, "a")
    fails(bench, BROKEN)
    bench.do(Tick(), after_ms=10)
    (nack,) = bench.said("in").nacks
    last = replace(frame_of("a"), lane=1, sequence=2, producer_term=1, attempt=3)
    bench.hear("in", LaneMessage(taken=[NackTaken(1, nack.number)], data=[last]))
    fails(bench, BROKEN)
    letter = bench.one(StoreDeadLetter)
    assert (letter.frame.body, letter.attempts) == (b"a", 3)


def test_what_took_too_long_is_looked_for_once_more_where_it_was_begun() -> None:
    """A timed-out record is retried locally once, because the service may still be processing
    it.
    """
    bench = sink("other")
    retry = RetryPolicy(attempts=5, backoff_ms=10, jitter=0)
    bench.table("src>k", {"src": "up", "k": "me", "k.1": "other"}, revision=2, retry=retry)
    bench.frame(1, "a")
    for attempt in (1, 2):
        call = bench.one(CallService)
        assert call.attempt == attempt
        bench.do(CallFailed(call.call_id, CallFailureKind.DEADLINE, "too late"))
        bench.do(Tick(), after_ms=20)
    (nack,) = bench.said("in").nacks
    assert nack.attempt == 3


def test_nothing_goes_back_where_it_would_help_nobody() -> None:
    """Nothing is nacked with a single instance, an older producer or a busy service."""
    for bench in (sink(), sink("other", takes_nacks=False)):
        bench.frame(1, "a")
        fails(bench, BROKEN)
        bench.do(Tick(), after_ms=10)
        assert not bench.said("in").nacks
        assert bench.one(CallService).attempt == 2
    bench = sink("other")
    bench.frame(1, "a")
    fails(bench, replace(BROKEN, kind=FailureKind.BUSY))
    bench.do(Tick(), after_ms=10)
    assert bench.one(CallService).attempt == 1


def test_a_producer_that_did_not_answer_hears_it_again_on_its_next_link() -> None:
    """An unconfirmed nack is repeated on the next link, and its records are retained until then."""
    bench = sink("other")
    bench.frame(1, "a")
    fails(bench, BROKEN)
    bench.do(Tick(), after_ms=10)
    (nack,) = bench.said("in").nacks
    bench.do(LinkDown("in"))
    hello(bench, link="in2")
    assert bench.said("in2").nacks == [nack]


def test_what_nobody_takes_back_is_tried_here() -> None:
    """If the lane ends, nacked records are retried locally, since a duplicate may wait on them."""
    bench = sink("other")
    bench.frame(1, "a")
    fails(bench, BROKEN)
    bench.do(Tick(), after_ms=10)
    bench.hear("in", LaneMessage(ends=[End(1, 1, "over")]))
    assert bench.one(CallService).frame.body == b"a"


def producing(*sidecars: str, credit: int = 8) -> tuple[Harness, dict[str, str]]:
    """Return a source with a sink instance on each sidecar, and the links by sidecar."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    runs = {"src": "me"} | {f"k.{number}": name for number, name in enumerate(sidecars)}
    bench.table("src>k", runs, partitions=(MINE,))
    bench.open_source()
    links = {effect.peer: effect.link for effect in bench.got(OpenLink)}
    for link in links.values():
        bench.do(LinkUp(link))
        bench.accept(link, records=credit)
    return bench, links


def bodies(bench: Harness, link: str) -> bytes:
    return b"".join(frame.body for frame in bench.said(link).data)


def test_a_producer_sends_what_comes_back_to_another_instance() -> None:
    """A nacked record is rerouted once, even if nacked twice, and holds back the position."""
    bench, links = producing("one", "two")
    bench.read("a", "b", position=b"2")
    (link,) = [link for link in links.values() if bodies(bench, link)]
    (frame,) = bench.said(link).data
    (other,) = set(links.values()) - {link}
    nack = Nack(frame.lane, 7, frame.sequence, [1], 2, "no database")
    bench.hear(link, LaneMessage(nacks=[nack, nack]))
    assert bench.said(link).taken == [NackTaken(frame.lane, 7)] * 2
    (again,) = bench.said(other).data
    assert (again.body, again.attempt) == (b"b", 2)
    bench.hear(link, LaneMessage(done=[Done(frame.lane, frame.sequence)]))
    assert bench.engine.statistics().records == 2
    bench.hear(other, LaneMessage(done=[Done(again.lane, again.sequence)]))
    assert bench.engine.statistics().records == 0


def test_a_broken_instance_of_two_gets_single_records_only() -> None:
    """A failing instance looks idle, so it is ejected and logged instead of getting more load."""
    bench, links = producing("one", "two", credit=10**6)
    got, notes, numbers = dict.fromkeys(links, 0), [], itertools.count(1)
    for turn in range(200):
        bench.read(f"{turn:03}", position=b"%d" % turn)
        sent = [(name, frame) for name in links for frame in bench.said(links[name]).data]
        while sent:
            name, frame = sent.pop(0)
            got[name] += frame.count
            if name == "one":
                nack = Nack(frame.lane, next(numbers), frame.sequence, [0], 2, "broken")
                bench.hear(links[name], LaneMessage(nacks=[nack]), after_ms=10)
                notes += bench.got(Note)
                sent += [(one, frame) for one in links for frame in bench.said(links[one]).data]
            done = LaneMessage(done=[Done(frame.lane, frame.sequence)])
            bench.hear(links[name], done, after_ms=10)
            sent += [(one, frame) for one in links for frame in bench.said(links[one]).data]
    assert got["one"] <= 20
    assert got["two"] >= 200
    assert [note.fields["peer"] for note in notes] == ["one"]
    lanes = {lane.peer: lane.set_aside for lane in bench.engine.statistics().lanes}
    assert lanes == {"one": "broken", "two": ""}


def test_a_service_that_died_is_waited_for_here() -> None:
    """A record that may have crashed a service is not passed to another instance."""
    bench = sink("other")
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.do(CallFailed(call.call_id, CallFailureKind.LOST, "it died"))
    bench.do(Tick(), after_ms=10_000)
    assert not bench.said("in").nacks
