"""Busy time counts the share of a service's handlers that calls occupy."""

import pytest

from conveyor_sidecar.core.account.busy_time import BusyTime
from conveyor_sidecar.core.account.statistics import StageCounters


@pytest.mark.parametrize(("concurrency_max", "busy_ms"), [(1, 300), (2, 300), (11, 20 + 100 + 100)])
def test_overlapping_calls_count_once_and_gaps_not_at_all(
    concurrency_max: int, busy_ms: int
) -> None:
    counters = StageCounters()
    busy = BusyTime(counters)
    for now_ms, records in ((1_000, 2), (1_100, 50), (1_200, -2), (1_300, -50), (9_000, 0)):
        busy.change(now_ms, records, concurrency_max)
    assert counters.busy_ms == busy_ms
