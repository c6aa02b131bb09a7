"""`conveyor logs` on real processes."""

import asyncio
import json
import signal

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import program

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: NAME}
spec:
  stages:
    - {id: read, source: orders}
    - {id: price, transform: priced, config: {password: "${env:SHOP_PASSWORD}"}}
    - {id: store, sink: stored}
"""


async def run_shop(running, **environment):
    processes = running.cluster.add_service(
        "shop", app("logging_services"), {"SHOP_PASSWORD": "hunter2-hunter2", **environment}
    )
    running.cluster.start()
    await running.wait_for_services(3)
    for name in ("shop", "other"):
        await running.apply_documents(PIPELINE.replace("NAME", name))
    for name in ("shop", "other"):
        await running.wait_for_phase(name, "Completed")
        await running.tells(f"stored for default/{name}", "logs", f"{name}/store")
    return processes


async def lines_of(running, *arguments):
    code, output = await running.said("logs", *arguments, "-o", "json")
    assert code == 0, output
    return [json.loads(line) for line in output.splitlines()]


@pytest.mark.asyncio
@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.long)])
async def test_each_stage_has_its_own_lines_even_after_its_service_is_killed(tmp_path, workers):
    async with deployed(tmp_path, routers=1) as running:
        service, sidecar = await run_shop(running, WORKERS=workers)
        await running.tells("order 2", "logs", "shop/price")
        service.kill()

        lines = await lines_of(running, "shop")
        assert {(one["stage"], one["text"]) for one in lines if one["logger"] == "shop"} == {
            ("read", "opening"),
            *(("price", f"order {n}, password ${{env:SHOP_PASSWORD}}\x1b[2J") for n in range(3)),
        }
        assert [one["text"] for one in lines].count("opening") == 1
        assert "hunter2" not in str(lines)
        assert "default/other" not in str(lines)
        assert len(await lines_of(running, "shop", "--tail", "2")) == 2

        _, text = await running.said("logs", "shop/price")
        assert "a call failed: ZeroDivisionError" in text
        assert "return 12 // (number" in text
        assert "opening" not in text
        assert "\x1b" not in text

        code, text = await running.said("logs", "shop/prize")
        assert code != 0
        assert "did you mean 'price'" in text

        sidecar.kill()
        code, text = await running.said("logs", "shop")
        assert code != 0
        assert "the lines of shop-sidecar" in text


@pytest.mark.long
@pytest.mark.asyncio
async def test_follow_continues_across_restarts_without_repeating_lines(tmp_path):
    async with deployed(tmp_path, routers=1) as running:
        processes = await run_shop(running)
        follower = await asyncio.create_subprocess_exec(
            *(program("conveyor"), "--endpoint", running.cluster.endpoints),
            *("logs", "shop/read", "--follow"),
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            await asyncio.wait_for(follower.stdout.readuntil(b"opening"), 60)
            for process in (*processes, *running.routers):
                process.kill()
                process.start()
                await running.leader()
                await running.conveyor("seek", "shop", "--to", "start", "--yes")
                await asyncio.wait_for(follower.stdout.readuntil(b"opening"), 60)
                await running.wait_for_phase("shop", "Completed")
        finally:
            follower.send_signal(signal.SIGINT)
            rest, _ = await follower.communicate()
        assert b"opening" not in rest
