"""What a stage upstream of a rate limit reports."""

from dataclasses import replace

import pytest

from conveyor_sidecar.core.events import Tick
from conveyor_sidecar.core.limits.throttle import Throttle
from sidecar_harness.harness import Harness


@pytest.mark.parametrize("has_tables", [True, False])
@pytest.mark.parametrize("is_blocked", [True, False])
def test_tables_that_outlast_a_drain_are_reported(has_tables: bool, is_blocked: bool) -> None:
    bench = Harness()
    bench.table("src>k", {"src": "up", "k": "me"})
    (runner,) = bench.engine._runners.values()
    stage = replace(runner.stage, queue_records=20)
    throttle = Throttle(bench.engine._context, stage, lambda: None, lambda: is_blocked)
    throttle.allowance(1, has_tables)
    throttle.started(20_000)
    bench.do(Tick(), 19_000)
    assert not list(throttle.reports())
    bench.do(Tick(), 2_000)
    expected = ["holding-tables"] if has_tables and is_blocked else []
    assert [one.state for one in throttle.reports()] == expected
