"""The leak detection of `nox -s soak`, and a short run of its cluster."""

from __future__ import annotations

import asyncio
import math
import os
import sys
from pathlib import Path

import pytest
from harness.soak.footprints import Footprint, Sampler, Series
from harness.soak.life import living

from conveyor_cli.processes import LocalProcess

MINUTE = 60.0


def grown(memory_at: list[float]) -> bool:
    """Return whether per-minute memory samples in MiB are judged to be a leak."""
    samples = [(at * MINUTE, Footprint(mib, 20, 9, 1)) for at, mib in enumerate(memory_at)]
    (growth,) = [one for one in Series("it", 1, samples).growths(10 * MINUTE) if one.too_much] or [
        None
    ]
    assert growth is None or growth.figure == "memory"
    return growth is not None


def test_a_leak_is_growth_and_waves_are_none() -> None:
    """Steady growth is a leak, but oscillation, warm-up and a final peak are not."""
    hour = range(60)
    assert grown([100 + 0.2 * minute for minute in hour])
    assert not grown([100 + 10 * math.sin(minute) for minute in hour])
    assert not grown([100 + 5 * min(minute, 10) for minute in hour])
    assert not grown([100 + 50 * (minute > 57) for minute in hour])


def test_who_ends_while_he_is_looked_at_is_no_series(tmp_path: Path) -> None:
    """A process that exits while it is sampled does not produce a series."""
    process = LocalProcess("brief", [sys.executable, "-c", "input()"], tmp_path / "log")
    process.start()
    sampler = Sampler(tmp_path)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # Wait for the exit without reaping.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LocalProcess, "running", True)
        sampler.sample([process])
    assert not sampler.series
    process.stop()


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_everything_that_happens_in_a_soak_costs_no_record(tmp_path: Path) -> None:
    """No record is lost when each soak event happens once."""
    async with living(tmp_path) as life:
        happening = asyncio.create_task(life.go_on(pause_s=0.5))
        while sum(life.happened.values()) < 9 and not happening.done():
            await asyncio.sleep(0.1)
        assert not happening.done(), await happening
        happening.cancel()
        await asyncio.wait([happening])
        await life.end()
