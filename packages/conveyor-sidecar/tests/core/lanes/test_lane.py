"""The producer and consumer halves of a lane, including invariant R4."""

import pytest

from conveyor_sidecar.core.account.budget import Budget
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.credit import Credit
from conveyor_sidecar.core.lanes.lane import LaneConsumer, LaneName, LaneProducer, Receipt
from conveyor_sidecar.core.lanes.record_index import index_of
from conveyor_sidecar.core.messages import Done, LaneCredit, PartlyDone
from conveyor_sidecar.core.options import EngineOptions
from conveyor_sidecar.core.table import Instance, InstanceKey
from sidecar_harness.harness import frame_of

NAME = LaneName("p", 1, "a>b", InstanceKey("p", "a", 0), InstanceKey("p", "b", 0))
TARGET = Instance("b", 0, 4, "peer", "peer:1", "peer/b")
FRAME = frame_of("a", "b", "c", "d", "e").on_lane(1, 1, 3)


class Owner:
    """A lane owner that records the completed frames."""

    def __init__(self) -> None:
        self.ended: list[int] = []

    def frame_ended(self, lane: LaneConsumer, receipt: Receipt) -> None:
        self.ended.append(receipt.sequence)

    def part_ended(self, lane: LaneConsumer) -> None:
        self.ended.append(0)


def consumer() -> tuple[LaneConsumer, Owner]:
    owner = Owner()
    credit = Credit(EngineOptions("me", "boot"), Budget(1_000, 10**6, 0.8), 0)
    return LaneConsumer(owner, NAME, credit, boot_id="up", number=1, producer_term=3), owner


def producer(frames: int) -> LaneProducer:
    lane = LaneProducer(9, NAME, 3, TARGET)
    lane.ready = True
    lane.grant(LaneCredit(9, 100, 10_000))
    for number in range(frames):
        lane.keep(TrackedFrame(frame_of(f"r{number}"), ()))
    return lane


def test_sequences_have_no_gaps_and_every_frame_is_kept() -> None:
    """Frames are numbered consecutively, and retained until acknowledged."""
    lane = producer(3)
    assert list(lane.retained) == [1, 2, 3]
    assert [tracked.frame.sequence for tracked in lane.retained.values()] == [1, 2, 3]
    assert {tracked.frame.producer_term for tracked in lane.retained.values()} == {3}


def test_done_by_mark_and_ranges_releases_exactly_these() -> None:
    """An acknowledgement is cumulative, selective and idempotent."""
    lane = producer(9)
    done = Done(9, 2, [(4, 5), (8, 8)])
    assert [tracked.frame.sequence for tracked in lane.take_done(done)] == [1, 2, 4, 5, 8]
    assert lane.take_done(done) == []
    assert list(lane.retained) == [3, 6, 7, 9]
    assert lane.first_open == 3
    assert lane.outstanding_bytes == 4 * len("r1")


@pytest.mark.parametrize("done", [Done(9, 4), Done(9, 0, [(1, 4)]), Done(9, 0, [(1, 2**63)])])
def test_what_was_never_sent_cannot_be_done(done: Done) -> None:
    """An acknowledgement of unsent frames is ignored entirely."""
    lane = producer(3)
    assert lane.take_done(done) == []
    assert len(lane.retained) == 3


def test_a_resume_sends_what_the_consumer_does_not_hold() -> None:
    """A resume sends only the frames that the consumer lacks."""
    lane = producer(4)
    resent = lane.to_resend(3)
    assert resent is not None
    assert [tracked.frame.sequence for tracked in resent] == [3, 4]
    assert lane.to_resend(5) == []


def test_a_consumer_without_memory_is_recognised() -> None:
    """A lane cannot resume at a frame that was already acknowledged or never sent."""
    lane = producer(4)
    lane.take_done(Done(9, 0, [(2, 2)]))
    assert lane.to_resend(1) is None
    assert lane.to_resend(6) is None


def test_an_older_grant_takes_nothing_back() -> None:
    """Credit limits are absolute, so a late grant is harmless."""
    lane = producer(0)
    lane.grant(LaneCredit(9, 50, 5_000))
    assert lane.records_limit == 100
    assert lane.may_send


def test_a_repeated_open_frame_is_ignored() -> None:
    """R4: a duplicate of an open frame is neither processed nor counted again."""
    lane, _ = consumer()
    assert lane.accept(FRAME) is not None
    assert lane.accept(FRAME) is None
    assert not lane.repeat
    assert lane.credit.received_records == 5


def test_a_repeated_ended_frame_is_done_again() -> None:
    """R4: a duplicate of a completed frame is acknowledged again."""
    lane, _ = consumer()
    receipt = lane.accept(FRAME)
    assert receipt is not None
    receipt.release()
    assert lane.accept(FRAME) is None
    assert lane.repeat
    assert lane.say_done() == Done(1, 1, [])


def test_done_says_low_mark_and_ranges() -> None:
    """Frames complete in any order, and the low mark advances when a gap closes."""
    lane, owner = consumer()
    receipts = [lane.accept(frame_of("r").on_lane(1, n, 3)) for n in range(1, 7)]
    for number in (1, 2, 4):
        receipt = receipts[number]
        assert receipt is not None
        receipt.release()
    assert owner.ended == [2, 3, 5]
    assert lane.say_done() == Done(1, 0, [(2, 3), (5, 5)])
    first = receipts[0]
    assert first is not None
    first.release()
    assert lane.say_done() == Done(1, 3, [(5, 5)])


def test_a_resume_skips_what_the_producer_gave_up() -> None:
    """Frames that the producer rerouted leave no gap, and are no longer awaited."""
    lane, _ = consumer()
    kept = lane.accept(FRAME)
    assert lane.resume(4) == [kept]
    assert lane.next_sequence == 4
    assert lane.say_done().low == 3
    assert kept is not None
    kept.release()
    assert lane.say_done().low == 3


def test_what_has_ended_of_an_open_frame_is_told_by_its_places() -> None:
    """Partial acknowledgements are sent once, repeated on resume, and end with the frame."""
    lane, _ = consumer()
    receipt = lane.accept(FRAME)
    assert receipt is not None
    receipt.part_ended(index_of(frame_of("b", "c", "e", offsets=(1, 2, 4))), {2})
    assert lane.say_done() == Done(1, 0, parts=(PartlyDone(1, [(1, 2)]),))
    assert lane.say_done() == Done(1, 0)
    receipt.part_ended(index_of(frame_of("e", offsets=(4,))), ())
    said = (PartlyDone(1, [(1, 2), (4, 4)]),)
    assert lane.say_done() == Done(1, 0, parts=said)
    assert lane.say_done(everything=True) == Done(1, 0, parts=said)
    receipt.release()
    assert lane.say_done(everything=True) == Done(1, 1)


def test_parts_of_frames_are_remembered_as_long_as_the_frames() -> None:
    """A partial acknowledgement is kept as long as its frame, and ignored if out of range."""
    lane = producer(3)
    lane.take_done(
        Done(
            9, 0, parts=[PartlyDone(1, [(0, 0)]), PartlyDone(2, [(0, 1)]), PartlyDone(7, [(0, 0)])]
        )
    )
    assert lane.ended == {1: [(0, 0)]}
    lane.take_done(Done(9, 1))
    assert lane.ended == {}
