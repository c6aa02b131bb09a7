"""Timers fire in order and once, unless cancelled."""

from conveyor_sidecar.core.timers import Timers


def test_timers_run_in_order_of_time_then_of_making() -> None:
    """Due timers fire earliest first, and ties fire in order of creation."""
    timers = Timers()
    ran: list[str] = []
    for name, due in (("late", 9), ("first", 5), ("second", 5)):
        timers.at(due, lambda name=name: ran.append(name))
    timers.run(8)
    assert ran == ["first", "second"]
    assert timers.next_due_ms == 9


def test_a_cancelled_timer_does_nothing_and_is_not_waited_for() -> None:
    """A cancelled timer does not fire, and does not set the next deadline."""
    timers = Timers()
    ran: list[int] = []
    first = timers.at(1, lambda: ran.append(1))
    timers.at(2, lambda: ran.append(2))
    first.cancel()
    first.cancel()
    assert timers.next_due_ms == 2
    timers.run(5)
    assert ran == [2]
    assert timers.next_due_ms is None


def test_a_timer_made_by_a_timer_for_now_runs_too() -> None:
    """A timer that is created already due fires in the same run."""
    timers = Timers()
    ran: list[str] = []
    timers.at(1, lambda: (timers.at(1, lambda: ran.append("inner")), None)[1])
    timers.run(1)
    assert ran == ["inner"]


def test_cancelled_timers_do_not_pile_up() -> None:
    """Cancelled timers are removed from the heap."""
    timers = Timers()
    for _ in range(10_000):
        timers.at(30_000, lambda: None).cancel()
    assert len(timers._heap) < 200
