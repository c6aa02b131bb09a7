"""What a stage upstream of a rate limit queues and reports."""

from dataclasses import replace

import pytest

from conveyor_sidecar.core.events import Tick
from conveyor_sidecar.core.limits.throttle import Throttle
from sidecar_harness.harness import Harness


def upstream(is_blocked: bool) -> tuple[Harness, Throttle]:
    bench = Harness()
    bench.table("src>k", {"src": "up", "k": "me"})
    (runner,) = bench.engine._runners.values()
    stage = replace(runner.stage, queue_records=20)
    return bench, Throttle(bench.engine._context, stage, lambda: None, lambda: is_blocked)


@pytest.mark.parametrize(("took_ms", "expected"), [(2, 20), (100, 1_000)])
def test_only_a_busy_service_gets_larger_calls(took_ms: int, expected: int) -> None:
    bench, throttle = upstream(is_blocked=False)
    for _ in range(30):
        throttle.started(throttle.reach(1_000, 2))
        bench.do(Tick(), 100)
        throttle.took(took_ms)
    assert throttle.reach(1_000, 2) == expected


@pytest.mark.parametrize("has_tables", [True, False])
@pytest.mark.parametrize("is_blocked", [True, False])
def test_tables_that_outlast_a_drain_are_reported(has_tables: bool, is_blocked: bool) -> None:
    bench, throttle = upstream(is_blocked)
    throttle.allowance(1, has_tables)
    throttle.started(20_000)
    bench.do(Tick(), 19_000)
    assert not list(throttle.reports())
    bench.do(Tick(), 2_000)
    expected = ["holding-tables"] if has_tables and is_blocked else []
    assert [one.state for one in throttle.reports()] == expected
