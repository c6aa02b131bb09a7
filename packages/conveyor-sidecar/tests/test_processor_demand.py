"""CPU demand is high for a busy thread and low for an idle one."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from conveyor_sidecar import cpu_demand as processor_demand
from conveyor_sidecar.cpu_demand import CpuDemand


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Elapsed time and CPU time that the test sets, on a system without scheduler statistics."""
    clock = SimpleNamespace(now=1.0, cpu=0.0)
    clock.monotonic, clock.thread_time = lambda: clock.now, lambda: clock.cpu
    monkeypatch.setattr(processor_demand, "time", clock)
    monkeypatch.setattr(processor_demand, "_COUNTS", "/missing")
    return clock


def test_work_is_seen_and_rest_is_seen(clock: SimpleNamespace) -> None:
    demand = CpuDemand()
    assert not demand.look(0)
    for now_ms in (100, 200, 300):
        clock.now += 0.1
        clock.cpu += 0.1
        demand.look(now_ms)
    assert demand.high
    clock.now += 0.4
    assert not demand.look(1_000)
    assert demand.share == 0


def test_waiting_for_a_core_counts_as_demand(
    clock: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    statistics = tmp_path / "schedstat"
    statistics.write_text("0 0 0\n")
    monkeypatch.setattr(processor_demand, "_COUNTS", str(statistics))
    demand = CpuDemand()
    demand.look(0)
    clock.now += 1
    statistics.write_text("300000000 400000000 9\n")
    assert demand.look(1_000)
    assert demand.share == pytest.approx(0.7)


def test_the_counters_of_this_system_can_be_read() -> None:
    demand = CpuDemand()
    demand.look(0)
    demand.look(50)
    assert 0 <= demand.share <= 1


def test_it_is_counted_at_intervals_only(clock: SimpleNamespace) -> None:
    demand = CpuDemand()
    demand.look(0)
    clock.now += 0.25
    demand.share = 1.0
    assert demand.look(49)
    assert not demand.look(50)
