"""An application learns which of its records were dead-lettered, by other sidecars too."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_sdk import PushClient, PushOutcome

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(120)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: orders, source: orders}
    - {id: split, transform: split}
    - {id: store, sink: store}
    - {id: audit, sink: audit}
  edges:
    - {from: orders, to: split}
    - {from: split, to: store}
    - {from: split, to: audit}
"""


async def test_each_record_has_its_outcome_after_two_hops_and_a_fan_out(tmp_path: Path) -> None:
    """`PushClient` and `conveyor push` both report the outcomes."""
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "200"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        _, sidecar = cluster.add_service("sinks", app("picky_services"), {"SERVICE": "sinks"})
        cluster.add_service("split", app("picky_services"), {"SERVICE": "split"})
        cluster.start()
        await running.wait_for_services(3)
        assert await running.apply_documents(PIPELINE)
        address = f"127.0.0.1:{sidecar.environment['GRPC_PORT']}"

        async with PushClient("orders", sidecar=address) as orders:
            outcomes = await asyncio.gather(*(orders.push({"n": n}) for n in range(500)))
        assert outcomes == [
            PushOutcome.DEAD_LETTERED if n % 10 in (1, 3, 4) else PushOutcome.WRITTEN
            for n in range(500)
        ]

        file = tmp_path / "orders.jsonl"
        file.write_text("".join(f'{{"n": {n}}}\n' for n in range(10)))
        command = ("push", "orders", str(file), "--sidecar", address)
        code, said = await running.said(*command)
        assert code == 0
        assert "10 records acknowledged\n7 written or filtered, 3 dead-lettered\n" in said
        assert "line 4: dead-lettered" in said
        said = await running.conveyor(*command, "-o", "json", "--require-written", expect=1)
        assert json.JSONDecoder().raw_decode(said)[0] == {
            "schema_version": 1,
            "kind": "PushResult",
            "source": "orders",
            "ended": 10,
            "refused": 0,
            "written": 7,
            "dead_lettered": 3,
            "unknown": 0,
        }
