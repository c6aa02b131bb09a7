from collections import deque

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from conveyor_raft.core.log import RaftLog
from conveyor_raft.core.messages import AppendAck, AppendConflict, AppendEntries
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.progress import Probe, Progress, Replicate, Snapshot
from conveyor_raft.core.types import LogId
from conveyor_raft.errors import InvariantViolation


def test_the_first_proof_ends_the_search():
    """The first acknowledgement switches from probing to replicating after the match index."""
    progress = Progress(1, 8)
    assert progress.acknowledge(5)
    assert isinstance(progress.state, Replicate)
    assert (progress.match, progress.next) == (5, 6)
    assert not progress.acknowledge(5)
    assert not progress.acknowledge(3)
    assert progress.match == 5


def test_a_rejection_leads_back_by_terms():
    """A rejection skips the follower's whole term, or goes to the leader's last entry of it."""
    progress = Progress(1, 100)
    assert progress.backtrack(AppendConflict(1, 99, 4, 50), None)
    assert progress.next == 50
    assert progress.backtrack(AppendConflict(1, 49, 3, 20), 30)
    assert progress.next == 31
    assert progress.backtrack(AppendConflict(1, 30, 0, 10), None)
    assert progress.next == 10


def test_a_rejection_always_leads_back_but_never_below_a_proof():
    """Every rejection lowers `next`, but never to or below the match index."""
    progress = Progress(1, 100)
    progress.match = 20
    assert progress.backtrack(AppendConflict(1, 99, 4, 200), 150)
    assert progress.next == 99
    assert progress.backtrack(AppendConflict(1, 98, 4, 5), None)
    assert progress.next == 21


def test_stale_rejections_change_nothing():
    """Rejections of matched entries, of other probes or during a snapshot are ignored."""
    progress = Progress(1, 10)
    assert not progress.backtrack(AppendConflict(1, 7, 0, 3), None)
    progress.acknowledge(9)
    assert not progress.backtrack(AppendConflict(1, 9, 0, 3), None)
    assert isinstance(progress.state, Replicate)
    progress.state = Snapshot(30)
    assert not progress.backtrack(AppendConflict(1, 20, 0, 3), None)


def test_a_snapshot_ends_with_the_proof_of_its_index():
    """The snapshot state ends only when its index is acknowledged."""
    progress = Progress(1, 3)
    progress.state = Snapshot(20)
    assert progress.acknowledge(10)
    assert isinstance(progress.state, Snapshot)
    assert progress.acknowledge(20)
    assert isinstance(progress.state, Replicate)
    assert progress.next == 21


def test_searching_again_goes_no_lower_than_the_proof():
    """After a disconnect, probing starts after the match index."""
    progress = Progress(1, 3)
    progress.acknowledge(10)
    progress.search(4, waiting=True)
    assert isinstance(progress.state, Probe)
    assert progress.state.waiting
    assert progress.next == 11


def test_a_contradiction_stops_the_node():
    """Violating `match < next <= last + 1` raises InvariantViolation."""
    progress = Progress(1, 5)
    progress.check(4)
    with pytest.raises(InvariantViolation, match="next 5"):
        progress.check(3)


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 30), st.integers(0, 40)), max_size=60))
def test_the_window_is_a_list(steps):
    """The in-flight window's contents, size and limits agree with a plain list."""
    options = CoreOptions(max_inflight_messages=3, max_inflight_bytes=50)
    replicate, model, last = Replicate(), deque(), 0
    for add, size, match in steps:
        if add and not replicate.full(options):
            last += 1
            replicate.add(last, size)
            model.append((last, size))
        else:
            replicate.free(match)
            model = deque(item for item in model if item[0] > match)
        assert list(replicate.window) == list(model)
        assert replicate.inflight_bytes == sum(size for _, size in model)
        assert replicate.full(options) == (len(model) >= 3 or sum(size for _, size in model) >= 50)


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("prove"), st.integers(0, 40)),
        st.tuples(st.just("reject"), st.integers(0, 40)),
        st.tuples(st.just("send"), st.integers(1, 5)),
        st.tuples(st.just("snapshot"), st.integers(1, 40)),
        st.tuples(st.just("search"), st.integers(1, 40)),
        st.tuples(st.just("grow"), st.integers(1, 5)),
    ),
    max_size=60,
)


@given(STEPS, st.data())
def test_whatever_a_follower_says_the_account_stays_whole(steps, data):
    """With any responses, `match` never decreases and `match < next <= last + 1` holds."""
    last, proved = 10, 0
    progress = Progress(1, 11)
    for kind, number in steps:
        before = progress.match
        if kind == "prove" and number <= last:
            proved = max(proved, number)
            assert progress.acknowledge(number) is (number > before)
        elif kind == "reject":
            conflict = AppendConflict(1, number, data.draw(st.integers(0, 3)), number)
            old = progress.next, progress.state
            moved = progress.backtrack(conflict, data.draw(st.none() | st.integers(1, last)))
            assert not (moved and number <= before)
            assert moved or (progress.next, progress.state) == old
            assert not moved or progress.next <= number
        elif kind == "send" and isinstance(progress.state, Replicate) and progress.next <= last:
            progress.next = min(progress.next + number, last + 1)
            progress.state.add(progress.next - 1, 10)
        elif kind == "snapshot" and before < number <= last:
            progress.state = Snapshot(number)
        elif kind == "search" and number <= last + 1:
            progress.search(number, waiting=False)
        elif kind == "grow":
            last += number
        progress.check(last)
        assert progress.match == proved
        if isinstance(progress.state, Replicate):
            assert all(index > progress.match for index, _ in progress.state.window)


TERMS = st.lists(st.integers(0, 2), max_size=14)


@given(TERMS, TERMS, TERMS)
@settings(
    max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None
)
def test_two_logs_are_met_where_they_part(harness, frame, common, ours, theirs):
    """Probing finds the last common entry, with one request per diverging term plus two."""

    def entries(steps, first, term):
        built = []
        for step in steps:
            term += step
            built.append(frame(first + len(built), term, f"{first + len(built)}/{term}"))
        return built

    shared = entries(common, 2, 1)
    end = shared[-1].last_id if shared else LogId(1, 1)
    # Two leaders never write in the same term, so one log gets the odd terms from here on.
    mine = entries([2 * step for step in ours], end.index + 1, 2 * end.term + 2)
    other = entries([2 * step for step in theirs], end.index + 1, 2 * end.term + 1)
    follower = harness(frames=[*shared, *other], node_id=2)
    log = RaftLog()
    for one in [frame(1, 1, "first"), *shared, *mine]:
        log.append(one)
    progress = Progress(1, log.last_index + 1)
    pending_requests, term = 0, 100
    while isinstance(progress.state, Probe):
        pending_requests += 1
        prev = progress.next - 1
        assert prev >= end.index or pending_requests > 1
        follower.hear(1, term, AppendEntries(1, LogId(prev, log.term_at(prev) or 0), 0, ()))
        follower.flush()
        answers = follower.bodies()
        for answer in answers:
            if isinstance(answer, AppendConflict):
                assert progress.backtrack(answer, log.last_of_term(answer.conflict_term))
            elif isinstance(answer, AppendAck):
                progress.acknowledge(answer.match)
        assert progress.match <= end.index
    assert progress.match == end.index
    assert pending_requests <= 2 + len({one.term for one in (*mine, *other)})
