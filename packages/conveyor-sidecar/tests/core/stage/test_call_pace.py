"""How many records a call gets, for services of many paces."""

from collections.abc import Callable

import pytest

from conveyor_sidecar.core.stage.call_pace import STEADY_CALLS, CallPace

BATCH = 500


def calls(takes_ms: Callable[[int, int], int], count: int = 30) -> list[tuple[int, int]]:
    """The calls that a service gets that takes so long for some records, at some call."""
    pace = CallPace(1, timeout_ms=30_000)
    made: list[tuple[int, int]] = []
    for number in range(count):
        records = min(pace.records, BATCH)
        made.append((records, takes_ms(records, number)))
        pace.took(*made[-1])
    return made


@pytest.mark.parametrize(
    ("each_ms", "settles_at"), [(100, 10), (250, 4), (12_000, 1), (29_000, 1), (2, BATCH)]
)
def test_a_service_that_takes_its_time_for_each_record_gets_a_second_of_work(
    each_ms: int, settles_at: int
) -> None:
    """And at no time a call that comes near its time-out."""
    made = calls(lambda records, _: records * each_ms)
    assert made[-1][0] == settles_at
    assert max(took for _, took in made) < 30_000


@pytest.mark.parametrize("call_ms", [0, 5, 900, 5_000, 12_000])
def test_a_service_that_takes_as_long_for_many_as_for_one_gets_many(call_ms: int) -> None:
    """A bulk load would be worth nothing with one record."""
    assert calls(lambda records, _: call_ms)[-1][0] == BATCH


def test_what_a_call_costs_by_itself_is_worth_it() -> None:
    """A transaction of 2 s and 10 ms for each record: half of the time goes into records."""
    assert calls(lambda records, _: 2_000 + 10 * records)[-1][0] == 200


def test_a_service_that_becomes_slow_is_asked_for_less_at_once() -> None:
    """After the one call that finds it out."""
    made = calls(lambda records, number: records * (100 if number >= 12 else 0))
    assert made[12] == (BATCH, 50_000)
    assert {took for _, took in made[13:]} == {1_000}


def test_one_pause_does_not_count_for_long() -> None:
    """A garbage collection, a lock: four calls later all is as before."""
    made = calls(lambda records, number: 5_000 if number == 12 else records // 10)
    assert made[16][0] == BATCH


def test_a_service_that_recovers_gets_more_again() -> None:
    """What was learned in bad times does not hold it back."""
    assert calls(lambda records, number: records * (3_000 if number < 10 else 1))[-1][0] == BATCH


def test_calls_grow_until_one_takes_long() -> None:
    """What a smaller one takes says nothing of that."""
    pace = CallPace(1, timeout_ms=30_000)
    assert pace.learning
    for _ in range(3):
        pace.took(pace.records, 0)
        pace.took(1, 0)
        assert pace.learning
    pace.took(pace.records, 2_000)
    assert not pace.learning


def test_calls_that_are_not_full_say_nothing_of_larger_ones() -> None:
    """A trickle of single records leaves the size where it was."""
    pace = CallPace(1, timeout_ms=30_000)
    for _ in range(10):
        pace.took(1, 1)
    assert pace.records <= 8


def test_a_call_that_fails_as_a_whole_bounds_those_that_are_larger() -> None:
    """Until it has had its time: the failure may have been of another kind."""
    pace = CallPace(1, timeout_ms=30_000)
    pace.answered(100)
    pace.failed(90)
    assert pace.ceiling is None
    pace.failed(400)
    assert pace.ceiling == 200
    pace.failed(150)
    assert pace.ceiling == 100
    for _ in range(STEADY_CALLS):
        pace.answered(100)
    assert pace.ceiling is None


def test_calls_grow_faster_while_many_more_records_should_be_quick() -> None:
    """A quick service has full calls after a few; one that takes a moment is tried more slowly."""
    assert [records for records, _ in calls(lambda records, _: 2)[:4]] == [1, 8, 64, 500]
    assert [records for records, _ in calls(lambda records, _: 20)[:4]] == [1, 5, 25, 125]
    assert [records for records, _ in calls(lambda records, _: 50)[:5]] == [1, 2, 4, 8, 16]


@pytest.mark.parametrize("frame", [3, 490, 2_000])
def test_calls_of_whole_frames_grow_though_none_is_filled_to_the_last_record(frame: int) -> None:
    """As those are behind a filter."""
    pace = CallPace(frame + 1, timeout_ms=30_000)
    for _ in range(6):
        pace.took(pace.records // frame * frame, 20)
    assert pace.records > 5 * frame
