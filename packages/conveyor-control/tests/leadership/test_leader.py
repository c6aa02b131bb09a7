"""The default choice of a leader."""

from __future__ import annotations

import pytest

from conveyor_control.leadership.leader import leader_of
from conveyor_control.members import NodeId


@pytest.mark.parametrize(
    ("live", "leader"),
    [([], None), ([0], None), ([42], 42), ([100, 1, 50], 1), ([0, 5, 3], 3)],
)
def test_the_smallest_id_leads_and_nobody_is_none(live: list[int], leader: int | None) -> None:
    assert leader_of([NodeId(node) for node in live]) == leader
