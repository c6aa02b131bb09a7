"""How the size of calls adapts to the speed of a service."""

from collections.abc import Callable

import pytest

from conveyor_sidecar.core.stage.call_pace import STEADY_CALLS, CallPace

BATCH = 500


def calls(takes_ms: Callable[[int, int], int], count: int = 30) -> list[tuple[int, int]]:
    """Return the size and duration of each call, given `takes_ms(records, call_number)`."""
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
    """Calls settle at about a second of work, and never reach the timeout."""
    made = calls(lambda records, _: records * each_ms)
    assert made[-1][0] == settles_at
    assert max(took for _, took in made) < 30_000


@pytest.mark.parametrize("call_ms", [0, 5, 900, 5_000, 12_000])
def test_a_service_that_takes_as_long_for_many_as_for_one_gets_many(call_ms: int) -> None:
    """A service with a constant cost per call, such as a bulk loader, gets full batches."""
    assert calls(lambda records, _: call_ms)[-1][0] == BATCH


def test_what_a_call_costs_by_itself_is_worth_it() -> None:
    """With 2 s per call and 10 ms per record, calls grow until records take half the time."""
    assert calls(lambda records, _: 2_000 + 10 * records)[-1][0] == 200


def test_a_service_that_becomes_slow_is_asked_for_less_at_once() -> None:
    """Calls shrink immediately after the first slow one."""
    made = calls(lambda records, number: records * (100 if number >= 12 else 0))
    assert made[12] == (BATCH, 50_000)
    assert {took for _, took in made[13:]} == {1_000}


def test_one_pause_does_not_count_for_long() -> None:
    """The call size recovers within four calls of a single pause."""
    made = calls(lambda records, number: 5_000 if number == 12 else records // 10)
    assert made[16][0] == BATCH


def test_a_service_that_recovers_gets_more_again() -> None:
    """Calls grow again when a slow service recovers."""
    assert calls(lambda records, number: records * (3_000 if number < 10 else 1))[-1][0] == BATCH


def test_calls_grow_until_one_takes_long() -> None:
    """The learning phase ends with a slow call, not with a small one."""
    pace = CallPace(1, timeout_ms=30_000)
    assert pace.learning
    for _ in range(3):
        pace.took(pace.records, 0)
        pace.took(1, 0)
        assert pace.learning
    pace.took(pace.records, 2_000)
    assert not pace.learning


def test_calls_that_are_not_full_say_nothing_of_larger_ones() -> None:
    """A trickle of single records does not grow the call size."""
    pace = CallPace(1, timeout_ms=30_000)
    for _ in range(10):
        pace.took(1, 1)
    assert pace.records <= 8


def test_a_call_that_fails_as_a_whole_bounds_those_that_are_larger() -> None:
    """A failed call caps the size only temporarily, because size may not have been the cause."""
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
    """The faster a service responds, the faster its calls grow."""
    assert [records for records, _ in calls(lambda records, _: 2)[:4]] == [1, 8, 64, 500]
    assert [records for records, _ in calls(lambda records, _: 20)[:4]] == [1, 5, 25, 125]
    assert [records for records, _ in calls(lambda records, _: 50)[:5]] == [1, 2, 4, 8, 16]


@pytest.mark.parametrize("frame", [3, 490, 2_000])
def test_calls_of_whole_frames_grow_though_none_is_filled_to_the_last_record(frame: int) -> None:
    """Calls grow even if whole frames never fill them exactly, as after a filter."""
    pace = CallPace(frame + 1, timeout_ms=30_000)
    for _ in range(6):
        pace.took(pace.records // frame * frame, 20)
    assert pace.records > 5 * frame
