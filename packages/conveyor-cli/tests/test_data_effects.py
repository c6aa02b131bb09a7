"""`plan`, `apply`, `reset` and `purge` against a real router: how a loss is shown and confirmed."""

import asyncio
import json

import pytest

from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.screen import Screen
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient

pytestmark = pytest.mark.usefixtures("deployed")

RENAMED = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: flights}
spec:
  stages:
    - {id: read, source: flights}
    - {id: enrich, transform: enrich}
    - {id: warehouse, sink: warehouse}
"""


def test_a_reread_source_needs_confirmation(run, data, tmp_path, monkeypatch):
    path = tmp_path / "flights.yaml"
    path.write_text(RENAMED)
    run("seek", "flights", "--partition", "2", "--to", "0x00ff")

    rejected = run("plan", "-f", str(path), "-o", "json", code=1)
    (effect,) = json.loads(rejected.stdout)["documents"][0]["effects"]
    assert (
        effect.items() >= {"stage": "flights", "kind": "reread", "needs_confirmation": True}.items()
    )
    assert "flights.yaml:7" in rejected.stderr
    assert "--allow-reset" in rejected.stderr
    planned = run("plan", "-f", str(path), "--allow-reset", code=6).stdout
    assert "! the positions of source 'flights' in 2 partitions are lost" in planned
    assert "renamedFrom: flights" in run("apply", "-f", str(path), stdin="y\n", code=1).stderr

    monkeypatch.setattr("conveyor_cli.commands.apply.can_ask", lambda: True)
    assert "Confirm the reset" in run("apply", "-f", str(path), stdin="n\n", code=1).stderr
    assert len(data("get", "positions", "flights")["items"]) == 1
    assert "updated" in run("apply", "-f", str(path), stdin="y\n").stdout
    assert data("get", "positions", "flights")["items"] == []


def test_a_stateless_stage_cannot_be_reset(run):
    said = run("reset", "flights", "--stage", "enrich", code=3).stderr
    assert "has no stage 'enrich' that keeps state" in said


def test_purge_needs_confirmation_and_says_which_services_it_asked(run):
    assert "give --yes or --dry-run" in run("purge", "flights", code=2).stderr
    said = run("purge", "flights", "--yes").stdout
    assert "nothing to remove" in said
    assert "that are running: none" in said


@pytest.mark.asyncio
async def test_dev_waits_for_confirmation(run, endpoint, deployed, tmp_path, capsys):
    """A reread source and a renamed pipeline both need the user to apply the file by hand."""
    path = tmp_path / "flights.yaml"

    async def conveyor(*words):
        await asyncio.to_thread(run, *words)

    await conveyor("apply", "-f", str(deployed), "--allow-reset")
    await conveyor("seek", "flights", "--partition", "2", "--to", "0x00ff")
    async with LeaderChannel([endpoint]) as channel:
        admin = RouterAdminClient(channel)
        applied = AppliedManifests(admin, Screen(), tmp_path / "record")
        for text, words in (
            (deployed.read_text(), "unchanged"),
            (RENAMED, "flights.yaml --allow-reset`"),
            (RENAMED.replace("name: flights", "name: trips"), "A pipeline cannot be renamed"),
        ):
            path.write_text(text)
            await applied.apply([path])
            said = capsys.readouterr().out
            assert words in said
            assert ("is retried" in said) == (words != "unchanged")
        assert "trips" not in [one.name for one in (await admin.list("Pipeline")).resources]
        await conveyor("apply", "-f", str(path))
        await applied.retry()
        assert not (await admin.get("Pipeline", "flights")).pipeline.enabled
        await conveyor("delete", "pipeline", "trips", "--no-wait")
