"""Upgrade a cluster from the first release and roll it back, while records flow.

Routers and then sidecars are replaced one at a time, as in `docs/upgrades.md`. Two services keep
the first release's SDK throughout, because a cluster upgrade must not require changes to services.
"""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from pathlib import Path

import pytest
from chain.earlier import Earlier, earlier
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import LocalProcess, program, wait_until
from conveyor_sdk.positions.position import OpaquePositions

FIRST = "e78c3d9"
"""The commit of the first release."""
LARGE = 8
"""Documents that together do not fit into a log entry."""

SERVICES = {"source": "opaque_source", "label": "label_transform", "sink": "append_sink"}
"""Scripts in `apps/`, each with a sidecar."""
WITH_FIRST_SDK = ("source", "label")

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: upgraded}
spec: {source: opaque, steps: [label], sink: append}
"""

pytestmark = pytest.mark.asyncio


def large_documents() -> list[bytes]:
    """Return transforms whose configuration hardly compresses."""
    chance = random.Random(1)
    return [
        json.dumps(
            {
                "apiVersion": "conveyor/v1",
                "kind": "Transform",
                "metadata": {"name": f"large-{number}"},
                "spec": {"config": {"key": chance.randbytes(75_000).hex()}},
            }
        ).encode()
        for number in range(LARGE)
    ]


def first_release() -> Earlier:
    """Return the first release, installed; skip the test in a checkout without its commit."""
    try:
        return earlier(FIRST)
    except LookupError as error:
        pytest.skip(str(error))


async def replaced(process: LocalProcess, path: str) -> None:
    """Stop a process gracefully, and start another program in its place."""
    process.terminate()
    await wait_until(lambda: not process.running, f"{process.name} to end")
    assert process.exit_code == 0, process.tail()
    process.command = [path, *process.command[1:]]
    process.start()


async def upgrade_and_return(directory: Path, moved: Sequence[str]) -> None:
    """Upgrade and roll back all routers and the sidecars of `moved`; check the output."""
    released = first_release()
    output, enough = directory / "written", directory / "enough"
    environment = {
        "OPAQUE_ENOUGH": str(enough),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
        # A small interval makes routers load and exchange snapshots across releases.
        "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "50",
    }

    def written() -> list[str]:
        return output.read_text().splitlines() if output.exists() else []

    async with deployed(
        directory, environment=environment, router_program=[released.program("conveyor-router")]
    ) as running:
        for name, script in SERVICES.items():
            service, sidecar = running.cluster.add_service(name, app(script))
            if name in WITH_FIRST_SDK:
                service.command = [released.program("python"), *service.command[1:]]
            sidecar.command = [released.program("conveyor-sidecar")]
        running.cluster.start()
        await running.wait_for_services(len(SERVICES))
        await running.apply_documents(PIPELINE)

        async def flows() -> None:
            """Wait until more records arrive than were in flight."""
            seen = len(written())
            await wait_until(
                lambda: len(written()) > seen + 200,
                "records to flow",
                timeout_seconds=60,
                needs=list(running.cluster.processes.values()),
            )

        await flows()
        for path in (program, released.program):
            for router in running.routers:
                await replaced(router, path("conveyor-router"))
                await running.caught_up(router)
                if router is running.routers[0]:  # The cluster now has mixed releases.
                    await running.admin.apply(large_documents())
            for name in moved:
                sidecar = running.cluster.processes[f"{name}-sidecar"]
                await replaced(sidecar, path("conveyor-sidecar"))
                await running.wait_for_services(len(SERVICES))
            await flows()
        enough.touch()
        await running.wait_for_phase("upgraded", "Completed", timeout_seconds=90)
        found = await running.checkpoints.get_positions("default/upgraded")
        ends = {each.partition: OpaquePositions().decode(each.position) for each in found}
    assert len(ends) == 4
    wanted = {
        f"{name} {offset}"
        for name, end in ends.items()
        for offset in range(end + 1)
        if offset % 10 != 9  # the transform filters them
    }
    assert wanted - set(written()) == set()


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_routers_are_upgraded_and_go_back(tmp_path: Path) -> None:
    """Only one sidecar is upgraded, so lanes connect different releases in both directions."""
    await upgrade_and_return(tmp_path, ["label"])


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_a_whole_cluster_is_upgraded_and_goes_back(tmp_path: Path) -> None:
    await upgrade_and_return(tmp_path, list(SERVICES))
