"""What an operator sees of stuck, failing and slow pipelines, and of a sidecar that hangs."""

import json

import aiohttp
import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import free_ports, wait_until

PIPELINES = "".join(
    f"---\napiVersion: conveyor/v1\nkind: Pipeline\nmetadata: {{name: {name}, namespace: shop}}\n"
    f"spec: {spec}\n"
    for name, spec in {
        "stuck": """
  stages:
    - {id: in, source: flood}
    - {id: fine, sink: working}
    - {id: out, sink: hanging, timeout: 1s, retry: {attempts: 100}}
  edges: [{from: in, to: fine}, {from: in, to: out}]""",
        "clicks": "{source: clicks, steps: [rejecting], sink: working}",
        "slow": "{source: trickle, sink: working}",
        "pushed": "{source: pushed, sink: working}",
    }.items()
)
SETTINGS = {"HEARTBEAT_INTERVAL_SECS": "0.5", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_status_does_not_reassure_falsely(tmp_path):
    (port,) = free_ports(1)
    router = {"CONVEYOR_DASHBOARD__LISTEN_ADDR": f"127.0.0.1:{port}"}

    async def page(name):
        address = f"http://127.0.0.1:{port}/events/pipelines/shop/{name}"
        async with aiohttp.ClientSession() as session, session.get(address) as stream:
            return json.loads((await stream.content.readline()).removeprefix(b"data: "))["pipeline"]

    async with deployed(tmp_path, 1, SETTINGS, router) as running:
        service, sidecar = running.cluster.add_service(
            "app", app("troubled_services"), {"NAMESPACE": "shop"}
        )
        running.cluster.start()
        await running.wait_for_services(6)
        assert await running.apply_documents(PIPELINES)

        said = await running.tells("rejecting dead-letters every record", "why", "shop/clicks")
        assert "@country is missing" in said
        _, table = await running.said("scan", "dead_letters", "--columns", "key", "-o", "csv")
        assert '"\'=1+1"' in table.split()

        (tmp_path / "one.jsonl").write_text("{}\n")
        address = (await running.admin.list("Sidecar")).resources[0].sidecar.endpoint
        pushed = await running.said(
            "push", "shop/pushed", str(tmp_path / "one.jsonl"), "--sidecar", address
        )
        assert pushed[0] == 0, pushed

        said = await running.tells(
            "stage out is stuck: service hanging has not", "why", "shop/stuck"
        )
        assert " outstanding on edge in->out" in said
        assert "not started" not in said, "the last error is the timeout"
        assert "stage out is stuck" in (await running.said("status", "shop/stuck"))[1]
        assert "pipeline shop/stuck: stage out is stuck" in (await running.said("doctor"))[1]
        stuck = await page("stuck")
        stages = {one["stage"]: one for one in stuck["stages"]}
        waiting = {one["edge"]: one["waiting"] for one in stuck["edges"]}
        assert stuck["state"] == "Stuck"
        assert stages["out"]["stalled_ms"] >= 10_000
        assert waiting["in->out"] == stages["in"]["open_records"] > 0
        assert waiting["in->fine"] < waiting["in->out"]
        assert all(one["records_per_second"] > 0 for one in (await page("slow"))["stages"])

        sidecar.pause()
        code, said = await running.said("dlq", "ls", "shop/clicks", "--timeout", "2")
        assert (code, "no dead letters" in said, "are unknown" in said) == (4, False, True)

        async def is_named():
            return (await running.admin.pipeline_status("clicks", namespace="shop")).silent_sidecars

        await wait_until(is_named, "the sidecar to be silent")
        assert "sidecar app-sidecar " in (await running.said("status", "shop/clicks"))[1]
        assert "has no bottleneck" not in (await running.said("why", "shop/slow"))[1]
        assert "no findings" not in (await running.said("doctor"))[1]
        service.kill()
        sidecar.kill()
