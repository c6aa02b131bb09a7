"""Services and sidecars that get a tenth of a core are slow, and nothing else."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from harness import throttling
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(400)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: throttled}
spec: {source: numbers, steps: [passed], sink: stored}
"""


@pytest.mark.parametrize("throttle", [throttling.by_signals, throttling.by_cgroup])
async def test_throttled_services_stay_and_no_record_is_duplicated(
    tmp_path: Path, throttle
) -> None:
    """Throttled services complete a pipeline and a redrive, and only a dead one is withdrawn."""
    output, fixed = tmp_path / "output", tmp_path / "fixed"
    environment = {
        "OUTPUT": str(output),
        "FIXED": str(fixed),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        pairs = [
            running.cluster.add_service(name, app("throttled_services"), {"SERVICE": name})
            for name in ("numbers", "passed", "stored")
        ]
        services, sidecars = zip(*pairs, strict=True)
        with contextlib.ExitStack() as throttled:
            # Imports run at full speed, but the services are throttled before the first probe.
            for group in (services, sidecars):
                for process in group:
                    process.start()
                for process in group:
                    await wait_until(
                        lambda one=process: " on " in one.tail(), process.name, timeout_seconds=90
                    )
                    throttled.enter_context(throttle(process))
            await running.wait_for_services(3, timeout_seconds=120)
            await running.apply_documents(PIPELINE)
            await running.wait_for_phase("throttled", "Completed", timeout_seconds=180)
            assert len(output.read_text().split()) == 191

            fixed.touch()
            code, said = await running.said("dlq", "redrive", "throttled")
            assert code == 0, said
            assert sorted(map(int, output.read_text().split())) == list(range(200))
            for sidecar in sidecars:
                log = sidecar.log.read_text()
                assert log.count("found ") == 1, log
                assert not any(
                    word in log for word in ("withdraw", "is down", "a call timed out")
                ), log

            async def withdrawn() -> bool:
                return len(await running.registered()) == 2

            services[1].kill()
            await wait_until(withdrawn, "the dead service to be withdrawn", timeout_seconds=25)
