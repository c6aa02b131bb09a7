from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.log import RaftLog
from conveyor_raft.core.types import EntryKind, LogId
from conveyor_raft.errors import InvariantViolation


def build(terms: list[tuple[int, int]], base: LogId) -> tuple[RaftLog, dict[int, int]]:
    """Return a log of (term step, count) frames, and its index-to-term model."""
    log, model = RaftLog(base), {}
    term = max(1, base.term)
    for step, count in terms:
        term += step
        first = log.last_index + 1
        payloads = [b"%d" % (first + offset) for offset in range(count)]
        log.append(Frame.build(first, term, 0, EntryKind.COMMAND, payloads))
        model.update(dict.fromkeys(range(first, first + count), term))
    return log, model


logs = st.builds(
    build,
    st.lists(st.tuples(st.integers(0, 2), st.integers(1, 4)), max_size=8),
    st.sampled_from([LogId(0, 0), LogId(4, 2)]),
)


def check(log: RaftLog, model: dict[int, int]) -> None:
    base, last = log.base.index, log.last_index
    assert [log.term_at(i) for i in range(base + 1, last + 1)] == [
        model[i] for i in range(base + 1, last + 1)
    ]
    assert log.term_at(base) == log.base.term
    assert log.term_at(base - 1) is None
    assert log.term_at(last + 1) is None
    assert log.first_index == base + 1
    frames = log.frames(log.first_index, last)
    assert [entry.index for frame in frames for entry in frame.entries()] == list(
        range(base + 1, last + 1)
    )
    assert log.bytes_after(base) == sum(frame.size for frame in frames)
    for term in range(12):
        of_term = [i for i in range(base + 1, last + 1) if model[i] == term]
        assert log.last_of_term(term) == (of_term[-1] if of_term else None)
    for index in range(base + 1, last + 1):
        first = index
        while first - 1 > base and model[first - 1] == model[index]:
            first -= 1
        assert log.first_of_term_at(index) == first


@given(logs)
def test_the_log_is_a_list_of_entries(built):
    """Term runs and frames agree with a plain list."""
    check(*built)


@given(logs, st.data())
def test_truncation_cuts_frames_and_runs_alike(built, data):
    """Truncation at any index matches a plain list, and appending continues from there."""
    log, model = built
    if log.last_index == log.base.index:
        return
    index = data.draw(st.integers(log.first_index, log.last_index))
    log.truncate_from(index)
    assert log.last_index == index - 1
    check(log, model)
    log.append(Frame.build(index, 30, 0, EntryKind.COMMAND, [b"new"]))
    check(log, {**model, index: 30})


@given(logs, st.data())
def test_compaction_keeps_whole_frames(built, data):
    """Compaction removes only whole frames, never past the index, and keeps the base term."""
    log, model = built
    through = data.draw(st.integers(log.base.index, log.last_index + 1))
    ends = [log.base.index, *(f.last_index for f in log.frames(log.first_index, log.last_index))]
    log.compact(through)
    assert log.base.index == max(end for end in ends if end <= through)
    check(log, model)


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(0, 2), st.integers(1, 4)),
        st.tuples(st.just("cut"), st.integers(1, 30), st.just(0)),
        st.tuples(st.just("compact"), st.integers(1, 30), st.just(0)),
    ),
    max_size=20,
)


@given(STEPS)
def test_any_course_of_events_leaves_what_a_list_would(steps):
    """Any sequence of appends, truncations and compactions matches a plain list."""
    log, model, term = RaftLog(), {}, 1
    for kind, number, count in steps:
        if kind == "append":
            term = max(term + number, log.last_id.term)
            first = log.last_index + 1
            payloads = [b"%d" % (first + offset) for offset in range(count)]
            log.append(Frame.build(first, term, 0, EntryKind.COMMAND, payloads))
            model |= dict.fromkeys(range(first, first + count), term)
        elif kind == "cut" and log.base.index < number <= log.last_index:
            log.truncate_from(number)
            model = {index: own for index, own in model.items() if index < number}
        elif kind == "compact":
            before = log.base.index
            log.compact(number)
            assert before <= log.base.index <= max(before, number)
        assert log.base.term == model.get(log.base.index, 0)
        check(log, model)


@given(logs, logs)
def test_what_a_frame_adds_is_found_without_looking_at_entries(ours, theirs):
    """`first_missing` agrees with an entry-by-entry comparison."""
    log, model = ours
    other, _ = theirs
    for frame in other.frames(other.first_index, other.last_index):
        if frame.first_index <= log.base.index:
            continue
        indexes = range(frame.first_index, frame.last_index + 1)
        lacking = [index for index in indexes if model.get(index) != frame.term]
        expected = lacking[0] if lacking else frame.last_index + 1
        assert log.first_missing(frame) == expected


@given(logs, st.data())
def test_a_batch_keeps_to_its_bytes_but_is_never_empty(built, data):
    """`max_bytes` cuts at a frame boundary, but at least one frame is returned."""
    log, _ = built
    if log.last_index == log.base.index:
        return
    first = data.draw(st.integers(log.first_index, log.last_index))
    limit = data.draw(st.integers(1, 400))
    frames = log.frames(first, log.last_index, limit)
    assert frames[0].first_index == first
    assert sum(frame.size for frame in frames) <= limit or len(frames) == 1
    assert all(b.first_index == a.last_index + 1 for a, b in pairwise(frames))


def test_the_log_refuses_what_does_not_continue_it():
    """A gap, an overlap or an older term raises InvariantViolation."""
    log, _ = build([(1, 3)], LogId(0, 0))
    for first, term in ((3, 2), (5, 2), (4, 1)):
        with pytest.raises(InvariantViolation, match="does not continue"):
            log.append(Frame.build(first, term, 0, EntryKind.NOOP, [b""]))
    for index in (0, 4):
        with pytest.raises(InvariantViolation, match="cannot truncate"):
            log.truncate_from(index)
    with pytest.raises(InvariantViolation, match="no entries"):
        log.frames(2, 4)
    assert log.frames(4, 3) == []
    assert log.last_timestamp_ms == 0
    assert RaftLog().last_timestamp_ms is None
