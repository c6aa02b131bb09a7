"""Recalling ordered records from a failing instance, at both ends of the lane."""

from dataclasses import replace

from conveyor_sidecar.core.effects import CallService, Note, OpenLink
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    LinkUp,
    Tick,
)
from conveyor_sidecar.core.messages import (
    DeadLetterReport,
    Done,
    End,
    Hello,
    LaneMessage,
    LaneOpen,
    Nack,
    NackTaken,
    StageInstance,
)
from conveyor_sidecar.core.table import Order, RetryPolicy, SourcePartition
from sidecar_harness.harness import Harness

BY_KEY = {"order": Order.KEY}


def failing(kind=CallFailureKind.ERROR, times: int = 2, *, new_producer: bool = True) -> Harness:
    """Return one of two sink instances, which has failed on a1 while a2 and a3 wait."""
    bench = Harness()
    bench.services_up("k")
    retry = RetryPolicy(attempts=5, backoff_ms=10, jitter=0)
    bench.table("src>k", {"src": "up", "k": "me", "k.1": "other"}, edge=BY_KEY, retry=retry)
    ends = StageInstance("src", 0, 1), StageInstance("k", 0, 1)
    opening = LaneOpen(1, "p", 1, "src>k", *ends, 1, 1, takes_ordered_nacks=new_producer)
    bench.hear("in", LaneMessage(hello=Hello("up", "up-boot", [opening])))
    bench.frame(1, "a1", keyed=True)
    call = bench.one(CallService)
    bench.frame(2, "a2", "a3", offsets=(1, 2), keyed=True)
    for attempt in range(times):
        call = bench.one(CallService) if attempt else call
        bench.do(CallFailed(call.call_id, kind, "no database"))
        bench.do(Tick(), after_ms=100)
    return bench


def test_a_failed_record_returns_with_all_that_was_sent_after_it() -> None:
    """Frames are returned up to the sequence at which the producer paused the lane."""
    bench = failing()
    nacks = bench.said("in").nacks
    assert [(n.sequence, list(n.places), n.attempt, n.reason) for n in nacks] == [
        (1, [0], 3, "no database"),
        (2, [0, 1], 1, ""),
    ]
    bench.hear("in", LaneMessage(taken=[NackTaken(1, nack.number, 4) for nack in nacks]))
    bench.frame(3, "a4", offsets=(3,), keyed=True)
    assert not bench.got(CallService)
    (late,) = bench.said("in").nacks
    bench.hear("in", LaneMessage(taken=[NackTaken(1, late.number, 4)]))
    assert bench.said("in").done == [Done(1, 3)]
    bench.frame(4, "a2", offsets=(1,), keyed=True)
    bench.do(CallFinished(bench.one(CallService).call_id))
    statistics = bench.engine.statistics()
    assert (statistics.records, statistics.bytes) == (0, 0)


def test_recalled_records_are_not_retried_when_their_lane_ends() -> None:
    """Recalled records are not retried locally, because they could overtake an earlier one."""
    bench = failing()
    bench.hear("in", LaneMessage(ends=[End(1, 2, "over")]))
    assert not bench.got(CallService)
    assert bench.engine.statistics().bytes == 0


def test_a_record_stays_after_one_failure_and_with_an_older_producer() -> None:
    """A record is not recalled after one failure, or to a pre-0.3.0 producer that would reorder."""
    assert failing(times=1).one(CallService).attempt == 2
    assert failing(times=4, new_producer=False).one(CallService).attempt == 5


def test_a_record_that_timed_out_leaves_only_for_its_last_attempt() -> None:
    """A timed-out record is recalled only for its last attempt, as the service may yet write it."""
    assert failing(CallFailureKind.DEADLINE, times=3).one(CallService).attempt == 4
    assert failing(CallFailureKind.DEADLINE, times=4).said("in").nacks[0].attempt == 5


class Producer:
    """A source with two sink instances: key "b" maps to the first, and "a" to the second."""

    def __init__(self) -> None:
        self.bench = bench = Harness(linger_ms=0)
        bench.services_up("src")
        runs = {"src": "me", "k": "one", "k.1": "two"}
        bench.table("src>k", runs, partitions=(SourcePartition("src", 0, "0", 1),), edge=BY_KEY)
        bench.open_source()
        self.links = {effect.peer: effect.link for effect in bench.got(OpenLink)}
        for link in self.links.values():
            bench.do(LinkUp(link))
            bench.accept(link)
        self.reports = dict.fromkeys(self.links, 0)

    def sent(self, peer: str):
        """Return the only frame of the last step, and check that it went to this peer."""
        (frame,) = self.bench.said().data
        assert self.bench.said(self.links[peer]).data
        return frame

    def fail(self, peer: str, frame) -> None:
        nacks = [Nack(frame.lane, 1, frame.sequence, [0], 3, "no database")]
        if frame.count > 1:
            nacks.append(replace(nacks[0], places=range(1, frame.count), attempt=1, reason=""))
        self.bench.hear(self.links[peer], LaneMessage(nacks=nacks))
        assert not self.bench.said().data, "earlier records of the key may be in flight"
        self.done(peer, frame)

    def done(self, peer: str, frame, *, dead_letter: bool = False) -> None:
        done = Done(frame.lane, frame.sequence)
        if dead_letter:
            records = {(frame.origins[0], frame.offsets[0])}
            done.reports = (DeadLetterReport(frame.sequence, records),)
            self.reports[peer] += 1
        done.reports_total = self.reports[peer]
        self.bench.hear(self.links[peer], LaneMessage(done=[done]))

    def three_trials(self, *, poison: bool) -> None:
        self.bench.read("b1", "b2", "b3", "b4", keyed=True)
        for name in (b"b1", b"b2", b"b3"):
            self.fail("one", self.sent("one"))
            trial = self.sent("two")
            assert (trial.body, trial.attempt) == (name, 3)
            self.done("two", trial, dead_letter=poison)


def test_records_that_fail_everywhere_eject_no_instance() -> None:
    """Poison records eject no instance; later records of the key wait and stay on theirs."""
    producer = Producer()
    producer.three_trials(poison=True)
    assert not producer.bench.got(Note)
    assert producer.sent("one").body == b"b4"


def test_an_instance_is_ejected_after_three_trials_and_returns_after_a_probe() -> None:
    """The probe waits until the records of its key at the other instance are acknowledged."""
    producer = Producer()
    bench = producer.bench
    producer.three_trials(poison=False)
    assert bench.one(Note).fields["peer"] == "one"
    moved = producer.sent("two")
    assert moved.body == b"b4"
    bench.do(Tick(), after_ms=1_000)
    bench.read("b5", keyed=True)
    assert not bench.said().data
    producer.done("two", moved)
    producer.done("one", producer.sent("one"))
    assert not any(lane.set_aside for lane in bench.engine.statistics().lanes)
    bench.read("d1", keyed=True)
    assert producer.sent("one").body == b"d1"
