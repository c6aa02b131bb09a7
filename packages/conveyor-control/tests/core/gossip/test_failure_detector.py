"""How long a node must be silent before it is suspected."""

from __future__ import annotations

import math

import pytest

from conveyor_control.core.gossip.failure_detector import WINDOW, ArrivalTimes, deviations


@pytest.mark.parametrize("phi", [1.0, 3.0, 8.0, 12.0])
def test_a_silence_of_so_many_deviations_is_as_rare_as_phi_says(phi: float) -> None:
    rarity = math.erfc(deviations(phi) / math.sqrt(2)) / 2
    assert -math.log10(rarity) == pytest.approx(phi, abs=0.001)


def test_a_slow_node_gets_more_time_and_an_outage_does_not_count() -> None:
    quick, slow = ArrivalTimes(1.0), ArrivalTimes(1.0)
    for _ in range(3 * WINDOW):
        quick.add(1.0)
        slow.add(4.0)
    assert quick.silence_max(5.6) == pytest.approx(6.6)
    assert slow.silence_max(5.6) == pytest.approx(9.6)
    quick.add(3_600.0)
    assert quick.silence_max(5.6) == pytest.approx(6.6)
