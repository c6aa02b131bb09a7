"""A pending ack completes exactly when its last tracked frame is acknowledged."""

from conveyor_sidecar.core.lanes.ack_tracking import (
    PendingAck,
    TrackedFrame,
    merge_tracked,
    split_tracked,
)
from sidecar_harness.harness import frame_of


class Ended(PendingAck):
    """A pending ack that counts how often it completes."""

    def __init__(self) -> None:
        super().__init__()
        self.ends = 0

    def on_end(self) -> None:
        self.ends += 1


def test_a_holding_ends_with_its_last_piece() -> None:
    """A pending ack completes only when all derived frames are released."""
    ack = Ended()
    tracked = TrackedFrame(frame_of("a", "b"), (ack,))
    branches = [tracked.fork(tracked.frame), tracked.fork(tracked.frame)]
    tracked.release()
    branches[0].release()
    assert not ack.ended
    branches[1].release()
    assert ack.ended
    assert ack.ends == 1


def test_merged_pieces_keep_every_holding_open() -> None:
    """Releasing a merged frame completes all its pending acks, and none completes earlier."""
    one, other = Ended(), Ended()
    merged = merge_tracked(
        [TrackedFrame(frame_of("a"), (one,)), TrackedFrame(frame_of("b"), (other,))]
    )
    assert merged.frame.count == 2
    assert not one.ended
    merged.release()
    assert one.ended
    assert other.ended


def test_split_pieces_take_over_the_hold() -> None:
    """Splitting a frame neither completes nor leaks its pending ack."""
    ack = Ended()
    tracked = TrackedFrame(frame_of("a", "b", "c"), (ack,))
    parts = split_tracked(tracked, tracked.frame.split(1, 100), attempt=2, refusals=0)
    assert [part.attempt for part in parts] == [2, 2, 2]
    for part in parts:
        assert not ack.ended
        part.release()
    assert ack.ended


def test_a_holding_waits_for_the_one_that_came_first() -> None:
    """A duplicate is acknowledged no earlier than its first delivery."""
    first, again = Ended(), Ended()
    again.wait_for(first)
    again.release()
    assert not again.ended
    first.release()
    assert again.ended


def test_a_piece_is_abandoned_only_altogether() -> None:
    """A merged frame is abandoned only when all its pending acks are."""
    one, other = Ended(), Ended()
    merged = merge_tracked(
        [TrackedFrame(frame_of("a"), (one,)), TrackedFrame(frame_of("b"), (other,))]
    )
    one.abandoned = True
    assert not merged.abandoned
    other.abandoned = True
    assert merged.abandoned


def test_parts_that_meet_again_hold_their_frame_once() -> None:
    """Repeated splitting and merging does not accumulate references to a pending ack."""
    ack = Ended()
    tracked = TrackedFrame(frame_of("a", "b"), (ack,))
    for _ in range(20):
        frames = [tracked.frame.select([place]) for place in (0, 1)]
        tracked = merge_tracked(split_tracked(tracked, frames, 1, 0))
    assert (tracked.acks, ack.pending) == ([ack], 1)
    tracked.release()
    assert ack.ended
