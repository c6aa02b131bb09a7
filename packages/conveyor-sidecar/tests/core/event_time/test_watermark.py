"""Watermark arithmetic for one partition and for several inputs."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sidecar.core.event_time.watermark import (
    UNKNOWN,
    Flow,
    Inputs,
    PartitionClock,
    Watermark,
)
from conveyor_sidecar.core.table import WatermarkPolicy

POLICY = WatermarkPolicy(disorder_ms=10, idle_ms=100)


def test_a_partition_is_behind_its_latest_record_by_its_disorder() -> None:
    clock = PartitionClock()
    assert clock.look(POLICY, 0, busy=True) == UNKNOWN
    clock.ended(50_000)
    clock.ended(20_000)
    clock.ended(None)
    assert clock.look(POLICY, 0, busy=True) == Watermark(40_000)


def test_the_time_before_1970_is_time_too() -> None:
    clock = PartitionClock()
    for time_us in (-9_000_000, 0, -5_000_000):
        clock.ended(time_us)
    assert clock.look(POLICY, 0, busy=True).time_us == -10_000


def test_a_partition_is_idle_when_records_could_come_and_none_did() -> None:
    clock = PartitionClock()
    assert clock.look(POLICY, 0, busy=True).flow is Flow.ACTIVE
    assert clock.look(POLICY, 500, busy=True).flow is Flow.ACTIVE
    assert clock.look(POLICY, 600, busy=False).flow is Flow.ACTIVE
    assert clock.look(POLICY, 699, busy=False).flow is Flow.ACTIVE
    assert clock.look(POLICY, 700, busy=False).flow is Flow.IDLE
    assert clock.quiet_ms(730) == 130


@pytest.mark.parametrize("wakes", [True, False], ids=["a record", "busy"])
def test_a_partition_that_is_read_again_is_active_at_once(wakes: bool) -> None:
    """An idle partition becomes active even if a record came and went between two polls."""
    clock = PartitionClock()
    clock.look(POLICY, 0, busy=False)
    assert clock.look(POLICY, 100, busy=False).flow is Flow.IDLE
    if wakes:
        clock.ended(None)
    assert clock.look(POLICY, 101, busy=not wakes).flow is Flow.ACTIVE


def test_the_lowest_active_input_holds_the_watermark() -> None:
    inputs = Inputs()
    inputs.expect(["a", "b"])
    inputs.hear("a", Watermark(70))
    assert inputs.advance() == UNKNOWN
    assert inputs.holder == "b"
    inputs.hear("b", Watermark(50))
    assert inputs.advance() == Watermark(50)
    assert inputs.holder == "b"


def test_an_idle_input_is_left_out_and_joins_with_what_was_reached() -> None:
    inputs = Inputs()
    inputs.hear("a", Watermark(70))
    inputs.hear("b", Watermark(50, Flow.IDLE))
    assert inputs.advance() == Watermark(70)
    inputs.hear("b", Watermark(55))
    inputs.hear("a", Watermark(90))
    assert inputs.advance() == Watermark(70)
    inputs.hear("b", Watermark(80))
    assert inputs.advance() == Watermark(80)


def test_finished_inputs_hold_nothing_and_are_the_end_together() -> None:
    inputs = Inputs()
    inputs.hear("a", Watermark(50, Flow.FINISHED))
    inputs.hear("b", Watermark(70))
    assert inputs.advance() == Watermark(70)
    inputs.hear("b", Watermark(70, Flow.IDLE))
    assert inputs.advance() == Watermark(70, Flow.IDLE)
    inputs.hear("b", Watermark(75, Flow.FINISHED))
    assert inputs.advance() == Watermark(75, Flow.FINISHED)
    assert inputs.holder is None


def test_an_instance_without_inputs_is_waited_for_by_nobody() -> None:
    assert Inputs().advance() == Watermark(None, Flow.IDLE)


def test_a_newcomer_that_is_behind_is_told_to_others_as_it_is() -> None:
    """A lagging new input lowers the watermark sent downstream, but not the instance's own."""
    inputs = Inputs()
    inputs.hear("a", Watermark(70))
    inputs.advance()
    inputs.expect(["a", "b"])
    assert (inputs.advance(), inputs.present) == (Watermark(70), UNKNOWN)
    inputs.hear("b", Watermark(50))
    assert (inputs.advance(), inputs.present) == (Watermark(70), Watermark(50))


def test_an_input_that_leaves_holds_the_watermark_for_a_while() -> None:
    inputs = Inputs()
    inputs.hear("a", Watermark(50))
    inputs.hear("b", Watermark(70))
    inputs.expect(["b"], now_ms=1_000, grace_ms=100)
    assert inputs.advance() == Watermark(50)
    inputs.expect(["b"], now_ms=1_099, grace_ms=100)
    assert (inputs.advance(), inputs.leaving) == (Watermark(50), True)
    inputs.expect(["a", "b"], now_ms=1_099, grace_ms=100)
    inputs.expect(["b"], now_ms=1_100, grace_ms=100)
    assert (inputs.advance(), inputs.leaving) == (Watermark(50), True)
    inputs.expect(["b"], now_ms=1_200, grace_ms=100)
    assert (inputs.advance(), inputs.leaving) == (Watermark(70), False)


def test_an_input_that_has_gone_holds_nothing_and_a_new_one_is_waited_for() -> None:
    inputs = Inputs()
    inputs.hear("a", Watermark(50))
    inputs.hear("b", Watermark(70))
    inputs.expect(["b", "c"])
    assert inputs.advance() == UNKNOWN
    inputs.hear("c", Watermark(60))
    assert inputs.advance() == Watermark(60)


words = st.tuples(
    st.integers(0, 3), st.none() | st.integers(-50, 50), st.sampled_from(list(Flow)), st.booleans()
)


@pytest.mark.long
@settings(max_examples=300, deadline=None)
@given(st.lists(words, max_size=30))
def test_the_watermark_is_what_its_rules_say(history: list) -> None:
    """The watermark matches a literal implementation of its rules for any history."""
    inputs = Inputs()
    said: dict[int, tuple[int | None, Flow]] = {}
    seen: list[int | None] = [None]
    for name, time, flow, look in history:
        inputs.hear(name, Watermark(time, flow))
        said[name] = time, flow
        if not look:
            continue
        waited = {n: t for n, (t, f) in said.items() if f is Flow.ACTIVE}
        present = seen[-1]
        times = list(waited.values()) if waited else [t for t, _ in said.values() if t is not None]
        if times and None not in times:
            wanted = min(times) if waited else max(times)
            present = wanted if present is None else max(present, wanted)
        found = inputs.advance()
        assert found.time_us == present
        assert (found.flow is Flow.ACTIVE) == bool(waited)
        ended = all(f is Flow.FINISHED for _, f in said.values())
        assert (found.flow is Flow.FINISHED) == ended
        assert inputs.holder in (waited or {None})
        seen.append(found.time_us)
    known = [time for time in seen if time is not None]
    assert all(before <= after for before, after in pairwise(known))


@pytest.mark.long
@settings(max_examples=200, deadline=None)
@given(
    st.lists(st.lists(st.integers(0, 10), min_size=1, max_size=8), min_size=1, max_size=4),
    st.randoms(use_true_random=False),
)
def test_no_record_that_has_not_ended_is_behind_the_watermark(partitions: list, chance) -> None:
    """The sink's watermark never passes an unacknowledged record, despite delayed updates."""
    # Event times grow by 1 ms per record, with up to 10 ms of disorder.
    times = [[1_000 * (n - early) for n, early in enumerate(one)] for one in partitions]
    clocks = [PartitionClock() for _ in times]
    readers = [Inputs(), Inputs()]
    sink = Inputs()
    sink.expect([0, 1])
    ended = [0] * len(times)
    for _ in range(60):
        number = chance.randrange(len(times))
        if ended[number] < len(times[number]):
            clocks[number].ended(times[number][ended[number]])
            ended[number] += 1
        which = chance.randrange(2)
        for place, clock in enumerate(clocks):
            if place % 2 == which:
                readers[which].hear(place, clock.look(POLICY, 0, busy=True))
        readers[which].advance()
        if chance.random() < 0.5:
            sink.hear(which, readers[which].present)
        reached = sink.advance().time_us
        left = [time for one, done in zip(times, ended, strict=True) for time in one[done:]]
        if reached is not None and left:
            assert reached <= min(left)
