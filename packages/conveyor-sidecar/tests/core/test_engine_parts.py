"""Partial acknowledgements: when they are sent, and what is resent after a move."""

from conveyor_sidecar.core.effects import CallService, OpenLink, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    LinkUp,
    ServiceDown,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage, PartlyDone
from conveyor_sidecar.core.table import BatchPolicy, Order, SourcePartition
from sidecar_harness.harness import Harness, outputs_of

PARTITION = SourcePartition("src", 0, "0", term=5)
ONE_BY_ONE = BatchPolicy(records=1)


def sink() -> Harness:
    """Return a sink that takes one record per call."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"}, batch=ONE_BY_ONE)
    bench.hello("src>k")
    return bench


def told(bench: Harness) -> list[PartlyDone]:
    """Return the partial acknowledgements that the last event sent."""
    return [part for done in bench.said("in").done for part in done.parts]


def test_a_sink_tells_what_it_has_written_of_an_open_frame() -> None:
    """Partial acknowledgements are sent within milliseconds, or at once if the service is gone."""
    bench = sink()
    bench.frame(1, "a", "b", "c", "d")
    bench.do(CallFinished(bench.one(CallService).call_id))
    second = bench.one(CallService)
    assert told(bench) == []
    bench.do(Tick(), after_ms=5)
    assert told(bench) == [PartlyDone(1, [(0, 0)])]
    bench.do(ServiceDown("me/k"))
    assert bench.engine.service_in_use("me/k")
    bench.do(CallFinished(second.call_id))
    assert told(bench) == [PartlyDone(1, [(0, 1)])]
    assert not bench.engine.service_in_use("me/k")


def test_a_frame_that_ends_with_its_call_is_told_as_a_frame() -> None:
    """A frame that completes in one call needs no partial acknowledgement."""
    bench = sink()
    bench.frame(1, "a")
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.said("in").done == [Done(1, 1)]


def test_a_record_has_ended_in_the_dead_letters_only_when_it_is_there() -> None:
    """A dead letter is acknowledged only once stored, and a retried record is not acknowledged."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    bench.hello("src>k")
    bench.frame(1, "a", "b", "c")
    failures = Failure(0, FailureKind.REJECT, "no"), Failure(1, FailureKind.RETRY, "not yet")
    bench.do(CallFinished(bench.one(CallService).call_id, None, failures))
    letter = bench.one(StoreDeadLetter)
    assert told(bench) == [PartlyDone(1, [(2, 2)])]
    bench.do(DeadLetterStored(letter.letter_id))
    assert told(bench) == [PartlyDone(1, [(0, 0), (2, 2)])]


def test_records_of_a_transform_have_ended_when_their_outputs_have() -> None:
    """A transform's input is acknowledged only when its outputs are, since they may be lost."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"}, batch=ONE_BY_ONE)
    link = bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a", "b", "c")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A", 0))))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of()))
    at_once = told(bench)
    bench.do(Tick(), after_ms=5)
    assert at_once + told(bench) == [PartlyDone(1, [(1, 1)])]
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.do(Tick(), after_ms=5)
    assert told(bench) == [PartlyDone(1, [(0, 1)])]


def producer(**edge: object) -> tuple[Harness, str]:
    """Return a source whose sink runs on another sidecar."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "one"}, partitions=(PARTITION,), edge=edge)
    bench.open_source()
    return bench, bench.link_up()


def moved(bench: Harness, **edge: object) -> bytes:
    """Move the sink, and return the records that its new instance receives."""
    runs, terms = {"src": "me", "k": "two"}, {"k": 2}
    bench.table("src>k", runs, terms=terms, revision=2, partitions=(PARTITION,), edge=edge)
    bench.do(LinkUp(bench.one(OpenLink).link))
    bench.accept(next(iter(bench.effects)).link)  # type: ignore[union-attr]
    return b"".join(frame.body for frame in bench.said().data)


def test_what_has_ended_does_not_go_to_the_next_consumer() -> None:
    """Only unacknowledged records are resent, and nothing is retained after they complete."""
    bench, link = producer()
    bench.read("a", "b", "c", "d")
    bench.read("e", "f")
    parts = PartlyDone(1, [(0, 0), (2, 2)]), PartlyDone(2, [(0, 1)])
    bench.hear(link, LaneMessage(done=[Done(1, 0, parts=parts)]))
    assert moved(bench) == b"bd"
    bench.hear(bench.effects[-1].link, LaneMessage(done=[Done(2, 1)]))  # type: ignore[union-attr]
    now = bench.engine.statistics()
    assert (now.records, now.bytes) == (0, 0)


def test_the_last_word_of_a_key_is_said_again_after_an_older_one() -> None:
    """On an ordered edge, an acknowledged record is resent after an older one of its key."""
    bench, link = producer(order=Order.KEY)
    bench.read("a1", "a2", "b1", keyed=True)
    parts = (PartlyDone(1, [(1, 2)]),)
    bench.hear(link, LaneMessage(done=[Done(1, 0, parts=parts)]))
    assert moved(bench, order=Order.KEY) == b"a1a2"
