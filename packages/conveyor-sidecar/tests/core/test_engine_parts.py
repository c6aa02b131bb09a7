"""Frames that end in parts: who is told, and what is sent again when the rest goes elsewhere."""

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
    """A sink that takes one record in a call."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"}, batch=ONE_BY_ONE)
    bench.hello("src>k")
    return bench


def told(bench: Harness) -> list[PartlyDone]:
    """What the last effects say of frames that are not done."""
    return [part for done in bench.said("in").done for part in done.parts]


def test_a_sink_tells_what_it_has_written_of_an_open_frame() -> None:
    """Within milliseconds while others follow, at once where none can: its service has gone."""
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
    """There is nothing to say of its parts."""
    bench = sink()
    bench.frame(1, "a")
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.said("in").done == [Done(1, 1)]


def test_a_record_has_ended_in_the_dead_letters_only_when_it_is_there() -> None:
    """Its neighbours that are tried again have not."""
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
    """Handled is not ended: another instance would have to make what is lost on its way."""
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
    """A source whose records are with a sink elsewhere."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "one"}, partitions=(PARTITION,), edge=edge)
    bench.open_source()
    return bench, bench.link_up()


def moved(bench: Harness, **edge: object) -> bytes:
    """Let the table move the sink, and return the records that it gets at its new place."""
    runs, terms = {"src": "me", "k": "two"}, {"k": 2}
    bench.table("src>k", runs, terms=terms, revision=2, partitions=(PARTITION,), edge=edge)
    bench.do(LinkUp(bench.one(OpenLink).link))
    bench.accept(next(iter(bench.effects)).link)  # type: ignore[union-attr]
    return b"".join(frame.body for frame in bench.said().data)


def test_what_has_ended_does_not_go_to_the_next_consumer() -> None:
    """The rest does, and nothing is held when that has ended."""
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
    """On an ordered edge a record that has ended follows one of its turn that goes again."""
    bench, link = producer(order=Order.KEY)
    bench.read("a1", "a2", "b1", keyed=True)
    parts = (PartlyDone(1, [(1, 2)]),)
    bench.hear(link, LaneMessage(done=[Done(1, 0, parts=parts)]))
    assert moved(bench, order=Order.KEY) == b"a1a2"
