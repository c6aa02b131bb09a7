"""Ordered edges: which records wait for which, and which may overtake."""

from conveyor_sidecar.core.effects import CallService, OpenLink, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    LinkDown,
    LinkUp,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import BatchPolicy, Order, SourcePartition
from sidecar_harness.harness import Harness, outputs_of

RETRY, REJECT, BUSY = FailureKind.RETRY, FailureKind.REJECT, FailureKind.BUSY
BY_KEY = {"order": Order.KEY}


def sink(concurrency: int = 2, **options: object) -> Harness:
    """Return a sink whose incoming edge is ordered by key."""
    bench = Harness()
    bench.services_up("k", concurrency=concurrency)
    bench.table("src>k", {"src": "up", "k": "me"}, edge=BY_KEY, **options)
    bench.hello("src>k")
    return bench


def called(bench: Harness) -> list[bytes]:
    """Return the bodies of the calls that the last event started."""
    return [call.frame.body for call in bench.got(CallService)]


def test_no_two_calls_have_records_of_one_key() -> None:
    """With concurrent calls, a record waits only for earlier records of its own key."""
    bench = sink(concurrency=3)
    bench.frame(1, "a1", "b1", keyed=True)
    first = bench.one(CallService)
    assert first.frame.body == b"a1b1"
    bench.frame(2, "a2", "c1", offsets=(2, 3), keyed=True)
    assert called(bench) == [b"c1"]
    bench.frame(3, "a3", "c2", offsets=(4, 5), keyed=True)
    assert called(bench) == []
    bench.do(CallFinished(first.call_id))
    assert called(bench) == [b"a2a3"]


def test_a_key_under_retry_is_parked_and_others_pass() -> None:
    """A key under retry keeps its order, while other keys continue."""
    bench = sink(concurrency=1)
    bench.frame(1, "a1", "b1", "a2", keyed=True)
    call = bench.one(CallService)
    bench.do(CallFinished(call.call_id, None, (Failure(0, RETRY, ""), Failure(2, BUSY, ""))))
    bench.frame(2, "a3", "b2", offsets=(3, 4), keyed=True)
    assert called(bench) == [b"b2"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    bench.do(Tick(), after_ms=20)
    again = bench.one(CallService)
    assert (again.frame.body, again.attempt) == (b"a1", 2)
    bench.do(CallFinished(again.call_id))
    assert called(bench) == [b"a2a3"]


def test_what_was_written_too_early_is_written_again() -> None:
    """If a2 was written although a1 failed, a2 is written again after a1, so the newest wins."""
    bench = sink()
    bench.frame(1, "a1", "a2", "b1", keyed=True)
    bench.do(CallFinished(bench.one(CallService).call_id, None, (Failure(0, RETRY, ""),)))
    assert bench.engine.statistics().stages["p", "k"].written == 1
    bench.do(Tick(), after_ms=20)
    assert called(bench) == [b"a1"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert called(bench) == [b"a2"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.said("in").done == [Done(1, 1)]


def test_a_transform_passes_nothing_on_before_what_failed() -> None:
    """Outputs that would overtake a failed record are discarded and recomputed."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"}, edge=BY_KEY)
    link = bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a1", "a2", "b1", keyed=True)
    outputs = outputs_of(("A2", 1), ("B1", 2))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs, (Failure(0, RETRY, ""),)))
    assert [frame.body for frame in bench.said(link).data] == [b"B1"]
    assert bench.engine.statistics().stages["p", "t"].filtered == 0
    bench.do(Tick(), after_ms=20)
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A1", 0))))
    assert [frame.body for frame in bench.said(link).data] == [b"A1"]
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("A2", 0))))
    assert [frame.body for frame in bench.said(link).data] == [b"A2"]


def test_a_key_waits_until_its_dead_letter_is_on_disk() -> None:
    """A key waits for its dead letter to be stored, since a crash would redeliver it too late."""
    bench = sink()
    bench.frame(1, "a1", keyed=True)
    bench.do(CallFinished(bench.one(CallService).call_id, None, (Failure(0, REJECT, ""),)))
    letter = bench.one(StoreDeadLetter)
    bench.frame(2, "a2", "b1", offsets=(1, 2), keyed=True)
    assert called(bench) == [b"b1"]
    bench.do(DeadLetterStored(letter.letter_id))
    assert called(bench) == [b"a2"]


def test_a_failed_call_is_split_and_its_parts_keep_their_order() -> None:
    """Parts of a split call that share a key run in order, and before later records."""
    bench = sink(concurrency=8)
    bench.frame(1, "a1", "a2", "b1", keyed=True)
    for _ in range(2):
        call = bench.one(CallService)
        bench.do(CallFailed(call.call_id, CallFailureKind.ERROR, "it broke"))
        bench.do(Tick(), after_ms=50)
    assert called(bench) == [b"a1", b"b1"]
    a1, _ = bench.got(CallService)
    bench.frame(2, "a3", offsets=(3,), keyed=True)
    assert called(bench) == []
    bench.do(CallFinished(a1.call_id))
    a2 = bench.one(CallService)
    assert (a2.frame.body, a2.attempt) == (b"a2", 3)
    bench.do(CallFinished(a2.call_id))
    assert called(bench) == [b"a3"]


def test_a_parked_batch_above_the_limit_of_a_call_stays_in_order() -> None:
    """A parked batch larger than a call is split, and its parts run in order."""
    bench = sink(concurrency=3, batch=BatchPolicy(records=2))
    bench.frame(1, "a1", "a2", "a3", "b1", keyed=True)
    assert called(bench) == [b"a1a2", b"b1"]
    first = bench.got(CallService)[0]
    bench.do(CallFailed(first.call_id, CallFailureKind.BUSY, "not now"))
    assert called(bench) == []
    bench.do(Tick(), after_ms=50)
    assert called(bench) == [b"a1a2"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert called(bench) == [b"a3"]


def test_the_newest_of_a_turn_is_sent_again_after_an_older_one() -> None:
    """An acknowledged record is resent after an older one of its key; other keys are not."""
    bench = reader({"src": "me", "k": "one"})
    link = bench.link_up()
    for name in ("a1", "b1", "c1", "b2"):
        bench.read(name, keyed=True)
    bench.hear(link, LaneMessage(done=[Done(1, 1, [(3, 4)])]))
    assert bench.engine.statistics().records == 3
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=1_000)
    again = bench.one(OpenLink).link
    bench.do(LinkUp(again))
    bench.accept(again, boot="another")
    bench.accept(again, boot="another")
    assert b"".join(frame.body for frame in bench.said(again).data) == b"b1b2"


def test_what_waits_holds_the_credit_back() -> None:
    """Records that wait for a stuck key use up credit, so they cannot exhaust memory."""
    bench = sink()
    bench.frame(1, "a0", keyed=True)
    held = []
    for sequence in range(2, 200):
        bench.frame(
            sequence,
            *["a1"] * 100,
            offsets=tuple(range(100 * sequence, 100 * sequence + 100)),
            keyed=True,
        )
        held.append(bench.said("in").credits)
    assert not any(held[100:])
    assert not bench.got(CallService)


def reader(runs: dict[str, str], order: Order = Order.KEY) -> Harness:
    """Return a source whose edge is ordered."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    tables(bench, runs, 1, order)
    bench.open_source()
    return bench


def tables(bench: Harness, runs: dict[str, str], revision: int, order: Order = Order.KEY) -> None:
    """Give the engine a new table."""
    mine = SourcePartition("src", 0, "0", term=5)
    bench.table("src>k", runs, revision=revision, partitions=(mine,), edge={"order": order})


def test_a_key_moves_when_it_has_ended_where_it_was() -> None:
    """A key moves to a new consumer only after its records at the old one are acknowledged."""
    bench = reader({"src": "me", "k": "one"})
    one = bench.link_up()
    bench.read("ba", "ca", keyed=True)
    lane = bench.said(one).data[0].lane
    tables(bench, {"src": "me", "k": "one", "k.1": "two"}, 2)
    two = bench.link_up()
    bench.read("bb", "cb", keyed=True)
    assert [frame.body for frame in bench.said(one).data] == [b"bb"]
    assert not bench.said(two).data
    bench.hear(one, LaneMessage(done=[Done(lane, 1)]))
    assert [frame.body for frame in bench.said(two).data] == [b"cb"]


def test_keys_of_a_consumer_that_is_gone_move_in_their_order() -> None:
    """When a consumer is removed, its unacknowledged records move before the queued ones."""
    bench = reader({"src": "me", "k": "one", "k.1": "two"})
    links = [opened.link for opened in bench.got(OpenLink)]
    for link in links:
        bench.do(LinkUp(link))
        bench.accept(link)
    bench.read("ca", "ba", keyed=True)
    bench.read("cb", keyed=True)
    tables(bench, {"src": "me", "k": "one"}, 2)
    assert b"".join(f.body for f in bench.said(links[0]).data) == b"cacb"


def test_a_partition_goes_to_one_instance_whatever_its_keys() -> None:
    """`order: partition` needs no keys."""
    bench = reader({"src": "me", "k": "one", "k.1": "two"}, Order.PARTITION)
    for opened in bench.got(OpenLink):
        bench.do(LinkUp(opened.link))
        bench.accept(opened.link)
    seen = set()
    for letter in "abcdefgh":
        bench.read(letter, f"{letter}2")
        seen |= {frame.lane for frame in bench.said().data}
    assert len(seen) == 1
