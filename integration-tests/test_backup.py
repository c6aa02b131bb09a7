"""Routers back up their state, and an empty cluster restores it."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until
from conveyor_control.backups.document_catalog import DocumentCatalog
from conveyor_control.errors import Fenced
from conveyor_control.store.urls import open_store
from conveyor_raft.router import RouterState

pytestmark = pytest.mark.asyncio

COUNT = 60
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""
SINK = """
apiVersion: conveyor/v1
kind: Sink
metadata: {name: append}
"""


@pytest.mark.long
async def test_a_new_cluster_goes_on_where_the_lost_one_was(tmp_path: Path) -> None:
    """A new cluster restores pipelines and positions, and the old one cannot overwrite them."""
    output, kept = tmp_path / "written", tmp_path / "kept"
    kept.mkdir()
    services = {"NUMBERS_COUNT": str(COUNT), "APPEND_OUTPUT": str(output)}
    saving = {"CONVEYOR_BACKUP__URL": str(kept), "CONVEYOR_BACKUP__INTERVAL_SECS": "0.5"}

    async with deployed(
        tmp_path / "old", routers=1, environment=services, router_environment=saving
    ) as old:
        old.cluster.add_service("numbers", app("numbers_source"))
        old.cluster.add_service("append", app("append_sink"))
        old.cluster.start()
        await old.wait_for_services(2)
        await old.apply_documents(PIPELINE)
        await old.wait_for_phase("numbers", "Completed")
        positions = json.loads(await old.conveyor("get", "positions", "-o", "json"))["items"]
        assert positions
        done = int(json.loads(await old.conveyor("backup", str(kept), "-o", "json"))["number"])
        for process in old.cluster.processes.values():
            process.kill()

        saving = {"CONVEYOR_BACKUP__URL": str(kept)}
        async with deployed(
            tmp_path / "new", routers=3, environment=services, router_environment=saving
        ) as new:
            checked = await new.conveyor("restore", str(kept), "--check")
            assert "can be restored" in checked
            assert not json.loads(await new.conveyor("get", "pipelines", "-o", "json"))["items"]
            await new.conveyor("restore", str(kept), "--yes")
            restored = json.loads(await new.conveyor("get", "positions", "-o", "json"))["items"]
            assert restored == positions
            said = json.loads(await new.conveyor("backup", str(kept), "-o", "json"))
            assert said["number"] > done

            old.cluster.processes["router-1"].start()
            await old.leader()

            def refused() -> bool:
                log = old.cluster.processes["router-1"].tail(200)
                return (
                    log.count("another cluster or a newer leader is writing") == 2
                )  # One message for the state and one for the documents.

            await wait_until(refused, "the old cluster to be refused", timeout_seconds=30)
            await old.conveyor("backup", str(kept), expect=1)
            listed = json.loads(await new.conveyor("backup", "--list", str(kept), "-o", "json"))
            later = [one for one in listed["items"] if one["number"] > done]
            assert {one["generation"] for one in later} == {2}


async def test_what_was_applied_last_outlives_all_disks(tmp_path: Path) -> None:
    """Changes since the last backup are restored, and the old leader's late writes are fenced."""
    kept = tmp_path / "kept"
    saving = {"CONVEYOR_BACKUP__URL": str(kept)}
    saved = DocumentCatalog(open_store(str(kept)))

    async def newest() -> tuple[int, set[str]]:
        manifest = await saved.newest()
        return (manifest.token, {one.name for one in manifest.entries}) if manifest else (0, set())

    async with deployed(tmp_path / "old", routers=3, router_environment=saving) as old:
        await old.apply_documents(PIPELINE + "---" + PIPELINE.replace("numbers", "dropped"))
        await old.conveyor("backup", str(kept))
        await old.admin.delete("Pipeline", "dropped")
        await old.apply_documents(PIPELINE.replace("numbers", "late") + "---" + SINK)
        last = {"Pipeline/default/numbers", "Pipeline/default/late", "Sink/default/append"}

        async def all_saved() -> bool:
            return (await newest())[1] == last

        await wait_until(all_saved, "the last change to be saved", timeout_seconds=30)
        token, _ = await newest()
        for router in old.routers:
            router.kill()
            shutil.rmtree(old.cluster.directory / router.name)

    async with deployed(tmp_path / "new", routers=1, router_environment=saving) as new:
        assert "saved up to their change at" in await new.conveyor("backup", "--list", str(kept))
        said = await new.conveyor("restore", str(kept), "--yes")
        assert "documents were last changed" in said
        assert "positions and all other state are" in said
        assert {one.name for one in await new.admin.list_pipelines()} == {"numbers", "late"}
        assert [one.name for one in (await new.admin.list("Sink")).resources] == ["append"]

        async def goes_on() -> bool:
            return (await newest())[0] > token

        await wait_until(goes_on, "the new cluster to save", timeout_seconds=30)
        with pytest.raises(Fenced):
            await DocumentCatalog(open_store(str(kept))).save(RouterState(), token + 1)
        assert (await newest())[1] == last


async def test_a_backup_in_a_file_is_written_once(tmp_path: Path) -> None:
    async with deployed(tmp_path, routers=1) as running:
        await running.apply_documents(PIPELINE)
        file = tmp_path / "tonight.backup"
        assert "saved" in await running.conveyor("backup", str(file))
        assert "exists" in await running.conveyor("backup", str(file), expect=1)
        assert "is restored: generation 2 began" in await running.conveyor(
            "restore", "--yes", str(file)
        )
        assert "needs a directory or a URL" in await running.conveyor(
            "backup", "--list", str(file), expect=2
        )
