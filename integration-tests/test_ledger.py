"""Diagnostics name the edge that loses records and the stage that causes a stall.

The ledger detects a path that silently loses records, and they are redelivered. `conveyor why`
names a stage whose service has died, not the stages that wait for it.
"""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed
from harness.lossy_proxy import LossyProxy

from conveyor_cli.processes import wait_until
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.why import explain

COUNT = 6_000
EDGE = "numbers->append"
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""
INTERVAL_S = 5.0
"""The default heartbeat interval. This test sends a heartbeat every second."""


async def imbalances(running: Deployment) -> list[wire.AuditSpan]:
    answer = await running.admin.audit("numbers", since_s=3_600)
    return [span for span in answer.spans if span.verdict == wire.AUDIT_VERDICT_UNBALANCED]


@pytest.mark.asyncio
@pytest.mark.long
async def test_a_lossy_path_is_named_and_overcome(tmp_path: Path) -> None:
    """A lost record, frame or rest of a lane is reported within an interval and redelivered."""
    output = tmp_path / "delivered.txt"
    environment = {
        "NUMBERS_COUNT": str(COUNT),
        "NUMBERS_PER_SECOND": "1000",
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    named_after_s: dict[str, float] = {}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        cluster.add_service("numbers", app("numbers_source"))
        elsewhere = {"ADVERTISE_ADDRESS": "127.0.0.2"}
        _, sidecar = cluster.add_service("append", app("append_sink"), elsewhere)
        port = sidecar.environment["GRPC_PORT"]
        async with LossyProxy(f"127.0.0.2:{port}", f"127.0.0.1:{port}") as proxy:
            cluster.start()
            await running.wait_for_services(2)
            await running.apply(PIPELINE)
            for number, what in enumerate(("record", "frame", "rest"), start=1):
                proxy.lose(what)

                async def found(number: int = number) -> bool:
                    return len(await imbalances(running)) == number

                await wait_until(found, f"a lost {what} to be named", timeout_seconds=60)
                named_after_s[what] = time.time() - proxy.lost_at[-1]
            await running.wait_for_phase("numbers", "Completed", timeout_seconds=60)
            spans = await imbalances(running)
            report = json.loads(await running.conveyor("audit", "numbers", "--json", expect=1))
    assert [span.edge for span in spans] == [EDGE] * 3
    assert spans[0].missing == 1
    assert max(named_after_s.values()) < INTERVAL_S, named_after_s
    assert {s["edge"] for s in report["spans"] if s["verdict"] == "unbalanced"} == {EDGE}
    delivered = output.read_text().splitlines()
    assert sorted(delivered) == sorted(f"{p} {n}" for p in "ab" for n in range(COUNT))


@pytest.mark.asyncio
@pytest.mark.long
async def test_the_stage_whose_service_died_is_to_blame(tmp_path: Path) -> None:
    """`why` names the dead transform, not the blocked source or the idle sink."""
    delivered = tmp_path / "delivered.txt"
    environment = {
        "NUMBERS_COUNT": "1000000",
        "APPEND_OUTPUT": str(delivered),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    scripts = {"numbers": "numbers_source", "label": "label_transform", "append": "append_sink"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        for name, script in scripts.items():
            cluster.add_service(name, app(script))
        cluster.start()
        await running.wait_for_services(3)
        await running.apply(PIPELINE.replace("numbers, sink", "numbers, steps: [label], sink"))
        await running.wait_for_phase("numbers", "Running")

        async def why(*words: str) -> bool:
            said = explain(await running.admin.pipeline_status("numbers")).sentence
            return any(each in said for each in words)

        await wait_until(delivered.exists, "records to flow")
        cluster.processes["label"].pause()
        await wait_until(
            lambda: why("stage label is slow", "stage label is stuck"), "a slow service"
        )
        cluster.processes["label"].resume()
        cluster.processes["label"].kill()
        # The sidecar notices first, and then the routers learn that the service is gone.
        gone = ("waits for service label", "is pending: stage 'label'")
        await wait_until(lambda: why(*gone), "a dead service")
        assert "label" in (await running.conveyor("why", "numbers")).splitlines()[0]
        for process in cluster.processes.values():
            if process.running:
                process.kill()  # without the transform nothing would drain
