"""Ten times the planner's input costs at most eleven times the work."""

import pytest
from control import planning

MOST = 11.0
"""A little more than ten, because sorting and larger numbers cost more."""


@pytest.mark.long
def test_planning_grows_in_step() -> None:
    """Work is counted in function calls, so CPU caches and machine load do not affect it."""
    rows = [
        *planning.following((30, 300), planning.CALLS),
        *planning.waiting((30, 300), planning.CALLS),
        *planning.sharing((200, 2_000), planning.CALLS),
        *planning.placing((50, 500), planning.CALLS),
    ]
    grown = {one["case"]: one["ratio"] for one in rows if one["ratio"] is not None}
    assert len(grown) >= 9
    assert {case: ratio for case, ratio in grown.items() if ratio > MOST} == {}
