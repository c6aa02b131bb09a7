"""A sidecar with several worker processes loses no records."""

from __future__ import annotations

import os
import signal
from collections import Counter
from pathlib import Path
from urllib.request import urlopen

import pytest
from chain.roads import adjacent_ports
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import children_of, free_ports, wait_until
from conveyor_grpc.clients import RouterAdminClient
from conveyor_sdk.positions.position import OpaquePositions

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shared}
spec: {source: opaque, steps: [label], sink: append}
"""
SERVICES = ("opaque_source", "label_transform", "append_sink")
IDS = {"sidecar", "sidecar-2", "sidecar-3"}

pytestmark = pytest.mark.asyncio


async def partitions_by_sidecar(admin: RouterAdminClient) -> Counter[str]:
    """Return how many source partitions each process reads."""
    status = await admin.pipeline_status("shared")
    found: Counter[str] = Counter()
    for one in status.stages[0].instances:
        found[one.instance.sidecar_id] += one.partitions
    return found


@pytest.mark.long
async def test_three_processes_share_the_services_beside_them(tmp_path: Path) -> None:
    """Workers share the partitions, a killed worker is restarted, and the sidecar stops cleanly."""
    output, enough = tmp_path / "written", tmp_path / "enough"
    environment = {
        "OPAQUE_ENOUGH": str(enough),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def written() -> list[str]:
        return output.read_text().splitlines() if output.exists() else []

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        sidecar_port, metrics_port = free_ports(2)
        ports = adjacent_ports(len(SERVICES))
        for name, port in zip(SERVICES, ports, strict=True):
            running.cluster.add(name, app(name), {"PORT": str(port)})
        sidecar = running.cluster.add_sidecar(
            "sidecar", sidecar_port, ports, {"WORKERS": "3", "METRICS_PORT": str(metrics_port)}
        )
        running.cluster.start()

        async def shared() -> bool:
            sidecars = (await running.admin.list("Sidecar")).resources
            return {one.sidecar.sidecar_id for one in sidecars} == IDS

        await wait_until(shared, "three processes to register", needs=[sidecar])
        await running.apply_documents(PIPELINE)
        await running.wait_for_phase("shared", "Running")

        async def spread() -> bool:
            return set(await partitions_by_sidecar(running.admin)) == IDS

        await wait_until(spread, "each process to read partitions", needs=[sidecar])

        def all_are_counted() -> bool:
            page = urlopen(f"http://127.0.0.1:{metrics_port}/metrics").read().decode()
            ready = [f'conveyor_sidecar_ready{{worker="{number}"}} 1.0' for number in (1, 2, 3)]
            return all(line in page.splitlines() for line in ready)

        await wait_until(all_are_counted, "the metrics of all processes", needs=[sidecar])

        async def boots() -> set[str]:
            return {one.sidecar.boot_id for one in (await running.admin.list("Sidecar")).resources}

        await wait_until(lambda: len(written()) > 1_000, "records to flow", needs=[sidecar])
        seen, lives = len(written()), await boots()
        os.kill(children_of(sidecar.pid)[0], signal.SIGKILL)
        await wait_until(lambda: len(written()) > seen + 1_000, "records to flow", needs=[sidecar])

        async def is_back() -> bool:
            return len(await boots() - lives) == 1

        await wait_until(is_back, "the killed process to be there again", needs=[sidecar])
        await wait_until(spread, "it to have its part", needs=[sidecar])

        sidecar.terminate()
        await wait_until(lambda: not sidecar.running, "the sidecar to end")
        assert sidecar.exit_code == 0
        assert not (await running.admin.list("Sidecar")).resources
        sidecar.start()
        enough.touch()
        await running.wait_for_phase("shared", "Completed", timeout_seconds=90)
        found = await running.checkpoints.get_positions("default/shared")
        ends = {each.partition: OpaquePositions().decode(each.position) for each in found}
    assert len(ends) == 4
    wanted = {
        f"{name} {offset}"
        for name, end in ends.items()
        for offset in range(end + 1)
        if offset % 10 != 9  # the transform filters them
    }
    assert wanted - set(written()) == set()
