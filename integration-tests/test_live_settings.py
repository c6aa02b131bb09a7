"""Settings change while routers and sidecars run, by command and by file."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import LocalProcess, wait_until


def said(process: LocalProcess, words: str) -> bool:
    """Whether a line of the log has these words."""
    return words in process.tail(1_000)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_running_cluster_takes_other_settings(tmp_path: Path) -> None:
    """Routers and all sidecar workers apply new settings, and invalid ones change nothing."""
    file = tmp_path / "router.yaml"
    file.write_text("log: {level: warning}\n")
    async with deployed(tmp_path, routers=1) as running:
        router = running.routers[0]
        router.stop()
        router.command = [*router.command, f"--config={file}"]
        _, sidecar = running.cluster.add_service(
            "append", app("append_sink"), {"APPEND_OUTPUT": str(tmp_path / "out"), "WORKERS": "2"}
        )
        running.cluster.start()
        await running.wait_for_services(1)

        file.write_text("log: {level: info}\ngrpc: {max_message_size: 1000000}\n")
        for words in ("log.level is info, was warning", "next start: grpc.max_message_size"):
            await wait_until(lambda words=words: said(router, words), words, needs=[router])
        shown = await running.conveyor("set", "router/1")
        assert f"log.level                     info   {file}:1" in shown
        await running.conveyor("set", "--all-routers", "log.level=debug", "--for", "1s")
        await wait_until(lambda: said(router, "log.level is info, was debug"), "its end")

        changed = ("data_plane.retained_bytes_max=2MiB", "log.format=text")
        found = await running.conveyor("set", f"sidecar/{sidecar.name}", *changed, "-o", "json")
        (process,) = json.loads(found)["processes"]
        assert [one["value"] for one in process["settings"]] == ["text", "2MiB"]
        by_first = "(conveyor set, by the first process): "
        await wait_until(lambda: said(sidecar, by_first), "the other worker", needs=[sidecar])

        refused = await running.conveyor("set", "router/1", "backup.keep=1", expect=1)
        assert "backup.keep=1: '1' is too small; allowed values: 2 to 10000" in refused
        unknown = await running.conveyor("set", "router/1", "log.levl=info", expect=1)
        assert "did you mean 'log.level'?" in unknown
        twice = await running.conveyor("set", "router/1", "a=1", "a=2", expect=2)
        assert "'a' is given twice" in twice
        absent = await running.conveyor("set", "router/4", expect=3)
        assert "router '4' does not exist; the routers are 1" in absent
