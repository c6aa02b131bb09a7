"""Progress, backlog, unreadable input, origins and a sink's end of input, in a cluster."""

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: p}
spec:
  stages: [{id: in, source: events}, {id: out, sink: store}]
  edges: [{from: in, to: out}]
"""
SETTINGS = {"HEARTBEAT_INTERVAL_SECS": "0.5", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
ENDED = "ended 3, incarnation known: True"


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_a_source_and_a_sink_use_the_whole_contract(tmp_path):
    (tmp_path / "topic").write_text("orders")
    (tmp_path / "log").touch()

    def lines():
        return (tmp_path / "log").read_text().splitlines()

    async def logged(line, times=1):
        async def is_logged():
            return lines().count(line) >= times

        await wait_until(is_logged, repr(line), timeout_seconds=60)

    async with deployed(tmp_path, 1, SETTINGS) as running:
        service, _ = running.cluster.add_service("app", app("eventful_services", str(tmp_path)))
        running.cluster.start()
        await running.wait_for_services(2)
        assert await running.apply_documents(PIPELINE)
        await logged(ENDED)
        await running.tells("in has a backlog of 1,234 records", "status", "p")
        assert '"backlog": 1234' in (await running.said("status", "p", "-o", "json"))[1]

        assert "1 need --to" in (await running.said("dlq", "redrive", "p"))[1]
        code, said = await running.said("dlq", "redrive", "p", "--to", "out")
        assert code == 0, said
        assert r"wrote b'\xffbad' b'k'" in lines()

        # A process with other input is never opened at the stored position.
        service.kill()
        (tmp_path / "topic").write_text("payments")
        service.start()
        await running.tells("conveyor seek", "why", "p")
        service.kill()
        assert not [line for line in lines() if "payments" in line]

        # The next process learns of the committed position, although nothing new is committed.
        (tmp_path / "topic").write_text("orders")
        service.start()
        await logged("opened orders at 3")
        await logged(ENDED, times=2)

        (tmp_path / "finish").touch()
        await logged("cannot close", times=8)
        assert not await running.is_completed("p")
        (tmp_path / "close").touch()
        await running.wait_for_phase("p", "Completed")
        assert lines().count("closed") == 1
        assert "ended 4, incarnation known: True" in lines()
