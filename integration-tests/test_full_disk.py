"""A router's disk fills up: operators are told, and the router recovers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.small_disk import SmallDisk, small_disk

from conveyor_cli.processes import wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: endless}
spec: {source: endless, sink: append}
"""


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[SmallDisk]:
    """A small file system where the router keeps its data."""
    with small_disk(tmp_path / "router-1") as disk:
        yield disk


@pytest.mark.asyncio
async def test_a_full_disk_is_named_and_nothing_is_lost(tmp_path: Path, disk: SmallDisk) -> None:
    """Records flow while positions wait, `status` and `why` report it, and free space fixes it."""
    enough, output = tmp_path / "enough", tmp_path / "written"
    environment = {
        "ENDLESS_ENOUGH": str(enough),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:

        async def stuck(words: str, *arguments: str) -> str:
            """Wait for a command to fail with `words` while the disk is full; return its output."""
            said = [0, ""]

            async def fails() -> bool:
                disk.fill()  # The router frees some reserved space and reuses it.
                said[:] = await running.said(*arguments)
                return said[0] == 4 and words in str(said[1])

            await wait_until(fails, f"the trouble in {arguments}", timeout_seconds=60)
            return str(said[1])

        running.cluster.add_service("endless", app("endless_source"))
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await wait_until(output.exists, "records")
        waiting = "records are acknowledged and wait for their positions to be committed"
        said = await stuck(waiting, "status")
        assert "router 1 cannot write (no space is left for the log in" in said
        assert "next: free space on the disk of router 1" in said
        said = await stuck("cannot write", "why", "endless", "-o", "json")
        assert "positions cannot be committed" in json.loads(said)["sentence"]
        before = len(output.read_text().splitlines())
        await wait_until(lambda: len(output.read_text().splitlines()) > before, "more records")

        disk.clear()
        enough.touch()
        await running.wait_for_phase("endless", "Completed")

        async def is_well() -> bool:
            code, said = await running.said("status")
            return code == 0 and "cannot write" not in said

        # The router may notice the free space only after the pipeline has completed.
        await wait_until(is_well, "a status without trouble", timeout_seconds=10)
