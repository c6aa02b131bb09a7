"""Wall clocks jump by an hour in a cluster with mutual TLS."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness import namespaces, wall_clock
from harness.apps import app
from harness.namespaces import network
from harness.pods import Pods
from harness.steady_flow import PIPELINE, SteadyFlow
from harness.wall_clock import WallClock

from conveyor_cli.processes import LocalCluster, wait_until

HOUR_S = 3600.0
ENDPOINT = "conveyor-router:50051"


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(600)
async def test_a_clock_that_is_set_costs_no_record(tmp_path: Path) -> None:
    """No record is lost when a router's or a sidecar's clock jumps, or is wrong at start-up."""
    library = wall_clock.build(tmp_path)
    if reason := namespaces.why_not() or (library if isinstance(library, str) else ""):
        pytest.skip(reason)
    assert isinstance(library, Path)
    flow = SteadyFlow(tmp_path)
    clocks = {name: WallClock(library, tmp_path / f"{name}-clock") for name in ("router", "sink")}
    environment = {
        "HOME": str(tmp_path),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }
    with network(3) as hosts, LocalCluster(tmp_path, environment | flow.environment) as cluster:
        pods = Pods(cluster, hosts)
        data = str(tmp_path / "data-1")
        pods.router(CONVEYOR_INSECURE="false", **clocks["router"].environment)

        async def done(*arguments: str) -> str:
            """Repeat a command until it succeeds, and return its output."""
            said = ""

            async def works() -> bool:
                nonlocal said
                code, said = await pods.conveyor(0, ENDPOINT, *arguments)
                return code == 0

            await wait_until(works, " ".join(arguments), timeout_seconds=60)
            return said

        async def tells(words: str, *arguments: str) -> None:
            async def told() -> bool:
                return words in (await pods.conveyor(0, ENDPOINT, *arguments))[1]

            await wait_until(told, f"{words!r} of {arguments}", timeout_seconds=60)

        await done("login", "--data-dir", data)
        token = (await done("token", "create", "--sidecar", "--uses", "2")).strip()
        pods.start(1, "endless", app("endless_source"), PORT="50051")
        pods.start(2, "append", app("append_sink"), PORT="50051")
        pods.sidecar(1, CONVEYOR_JOIN=token)
        sidecar = pods.sidecar(2, CONVEYOR_JOIN=token, **clocks["sink"].environment)
        (tmp_path / "steady.yaml").write_text(PIPELINE)
        await done("apply", "-f", str(tmp_path / "steady.yaml"))
        await flow.goes_on()

        for clock in clocks.values():
            for ahead_s in (HOUR_S, -HOUR_S, 0.0):
                clock.shift(ahead_s)
                await flow.goes_on()
                if clock is clocks["router"] and ahead_s > 0:
                    await tells("the clock is 3600 s ahead of that of this machine", "doctor")
        clocks["sink"].shift(-HOUR_S)
        sidecar.kill()
        sidecar.start()
        await wait_until(lambda: "listens on" in sidecar.tail(), "its start", timeout_seconds=60)
        clocks["sink"].shift(0)
        await flow.goes_on()

        async def completed() -> bool:
            return "Completed" in (await pods.conveyor(0, ENDPOINT, "get", "pipelines"))[1]

        await flow.ends_well(completed)
