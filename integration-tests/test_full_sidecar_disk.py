"""A sidecar whose disk fills up while it has to write dead letters and spilled records."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.small_disk import small_disk
from harness.steady_flow import SteadyFlow

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: steady}
spec:
  stages:
    - {id: in, source: endless}
    - {id: out, sink: append}
    - {id: spare, sink: spare}
    - {id: choosy, sink: refusing}
  edges:
    - {from: in, to: out}
    - {from: in, to: spare, slow: spill}
    - {from: in, to: choosy}
"""


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_full_disk_is_named_blocks_and_loses_nothing(tmp_path: Path) -> None:
    """A sidecar reports a full disk, also after a restart, and resumes once space is free."""
    flow, spare = SteadyFlow(tmp_path), SteadyFlow(tmp_path / "spare-sink")
    (tmp_path / "spare-sink").mkdir()
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
    with small_disk(tmp_path / "disk") as disk:
        async with deployed(
            tmp_path, routers=1, environment=environment | flow.environment
        ) as running:
            cluster = running.cluster
            on_disk = {name: {"CONVEYOR_DATA_DIR": str(disk.path / name)} for name in "ab"}
            cluster.add_service("endless", app("endless_source"), on_disk["a"])
            _, choosy = cluster.add_service("refusing", app("refusing_sink"), on_disk["b"])
            cluster.add_service("append", app("append_sink"))
            other = {"APPEND_NAME": "spare", "APPEND_OUTPUT": spare.environment["APPEND_OUTPUT"]}
            absent, _ = cluster.add_service("spare", app("append_sink"), other)
            cluster.start()
            await running.wait_for_services(4)
            await running.apply_documents(PIPELINE)
            await flow.goes_on()
            absent.kill()

            disk.fill()
            await running.tells("cannot store its dead letters", "why", "steady")
            await running.tells("is blocked because it cannot spill", "why", "steady")
            choosy.kill()
            choosy.start()
            await running.tells("cannot store its dead letters", "why", "steady")

            disk.clear()
            absent.start()
            await flow.goes_on()
            await flow.ends_well(lambda: running.is_completed("steady"))
    assert set(spare.written) == set(flow.written)
