import asyncio

import pytest

from conveyor_connectors.dedupe.transform import Dedupe
from conveyor_sdk.testing import run_pipeline, source_of


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_each_key_passes_once_despite_crashes(stage, seed):
    rows = [{"id": n % 20, "at": f"2025-01-01T00:{n:02}:00Z"} for n in range(60)]
    service = Dedupe(key="id", within="1h", eventTime="at").build(stage)
    assert asyncio.run(service.describe()).needs_stable_offsets
    run = run_pipeline(source_of(rows), service, crashes=0.3, seed=seed, batch=7)
    asyncio.run(stage.resources.aclose())
    assert (run.written, run.dead_letters) == (rows[:20], [])
