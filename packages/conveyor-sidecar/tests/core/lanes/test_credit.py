"""Credit and the memory budget: grants are accounted, bounded and free of deadlock."""

from conveyor_sidecar.core.account.budget import Budget
from conveyor_sidecar.core.lanes.credit import Credit
from conveyor_sidecar.core.options import EngineOptions

OPTIONS = EngineOptions(
    "me", "boot", frame_records=10, frame_bytes=1_000, lane_window_bytes_max=8_000
)


def budget(records: int = 1_000, size: int = 100_000) -> Budget:
    return Budget(records, size, 0.8)


def test_the_first_grant_is_two_frames() -> None:
    """Until its drain rate is known, a lane may have two frames in flight."""
    credit = Credit(OPTIONS, budget(), 0)
    assert credit.renew(0, 0, 1_000, idle=True)
    assert (credit.records_limit, credit.bytes_limit) == (20, 2_000)


def test_no_grant_before_half_is_used() -> None:
    """Credit is renewed only after half of it is used, to save messages."""
    credit = Credit(OPTIONS, budget(), 0)
    credit.renew(0, 0, 1_000, idle=True)
    credit.receive(9, 900)
    assert not credit.renew(0, 0, 1_000, idle=False)
    credit.receive(2, 200)
    assert credit.renew(0, 0, 1_000, idle=False)
    assert credit.records_limit == 31


def test_what_waits_is_not_granted_again() -> None:
    """Records that the service has not yet taken count against the window."""
    credit = Credit(OPTIONS, budget(), 0)
    credit.renew(0, 0, 1_000, idle=True)
    credit.receive(20, 2_000)
    assert not credit.renew(20, 2_000, 1_000, idle=False)


def test_a_tight_budget_halves_new_credit() -> None:
    """Above the backpressure threshold, the window is halved."""
    shared = budget(records=1_000)
    shared.records = 850
    credit = Credit(OPTIONS, shared, 0)
    credit.renew(0, 0, 1_000, idle=True)
    assert credit.records_limit == 10


def test_an_exhausted_budget_leaves_one_frame_to_an_idle_lane() -> None:
    """With the budget exhausted, an idle lane may still send one frame of any size."""
    shared = budget(records=100)
    shared.records = 100
    credit = Credit(OPTIONS, shared, 0)
    assert not credit.renew(0, 0, 1_000, idle=False)
    assert credit.renew(0, 0, 1_000, idle=True)
    assert credit.records_limit == 1
    credit.receive(10, 5_000)
    assert not credit.renew(10, 5_000, 1_000, idle=False)


def test_promises_are_accounted_exactly() -> None:
    """Unused credit returns to the budget when the lane closes."""
    shared = budget()
    credit = Credit(OPTIONS, shared, 0)
    credit.renew(0, 0, 1_000, idle=True)
    assert (shared.promised_records, shared.promised_bytes) == (20, 2_000)
    credit.receive(15, 2_500)
    assert (shared.promised_records, shared.promised_bytes) == (5, 0)
    credit.close()
    assert (shared.promised_records, shared.promised_bytes) == (0, 0)


def test_the_window_follows_the_drain_rate_up_to_its_maximum() -> None:
    """A fast consumer gets what it drains in the drain window, never more than the maximum."""
    credit = Credit(OPTIONS, budget(10**9, 10**9), 0)
    for now in range(0, 2_000, 50):
        credit.drain.add(200, 100_000, now)
    credit.renew(0, 0, 10**9, idle=True)
    assert credit.bytes_limit == 8_000
    assert 2_000 < credit.records_limit <= 5_000


def test_the_stage_bound_limits_a_grant() -> None:
    """A grant does not exceed the number of records that the stage may hold."""
    credit = Credit(OPTIONS, budget(), 0)
    credit.renew(0, 0, 7, idle=True)
    assert credit.records_limit == 7


def test_a_slow_receiver_wants_no_more_than_its_service_needs() -> None:
    """A slow consumer grants only what its service needs, leaving the rest to other instances."""
    credit = Credit(OPTIONS, budget(), 0)
    assert credit.renew(0, 0, 10_000, reach=8, idle=True)
    assert credit.promised_records == 8


def test_a_quick_sender_is_granted_more_before_everything_has_ended() -> None:
    """A fast consumer's window is capped by its capacity, and renewed before it is empty."""
    credit = Credit(OPTIONS, budget(10**9, 10**9), 0, records_max=1_000)
    for now in range(0, 2_000, 50):
        credit.drain.add(5_000, 500, now)
    credit.renew(0, 0, 1_000, idle=True)
    assert credit.promised_records == 1_000
    credit.receive(1_000, 100)
    assert not credit.renew(0, 0, 50, idle=False)
    assert credit.renew(0, 0, 200, idle=False)
    assert credit.promised_records == 200


def test_a_grant_that_costs_no_message_is_made_earlier() -> None:
    """A grant is made earlier if it can share another message."""
    credit = Credit(OPTIONS, budget(), 0)
    credit.renew(0, 0, 1_000, idle=True)
    credit.receive(6, 600)
    assert not credit.renew(0, 0, 1_000, idle=False)
    assert credit.renew(0, 0, 1_000, idle=False, speaks=True)
    assert credit.promised_records == 20
