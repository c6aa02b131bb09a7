"""`conveyor seek` rereads a source, or skips records that are no longer retained."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.main import cli
from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

COUNT = 200
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""


async def test_a_source_reads_on_where_it_is_told(tmp_path: Path) -> None:
    """A source seeks to the start, to an offset, and to the oldest retained record."""
    output, oldest = tmp_path / "written", tmp_path / "oldest"
    environment = {
        "NUMBERS_COUNT": str(COUNT),
        "NUMBERS_OLDEST": str(oldest),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    wanted: Counter[str] = Counter()

    async with deployed(tmp_path, routers=1, environment=environment) as running:

        async def written(**begins: int) -> None:
            """Wait until the pipeline has completed with these ranges written once more."""
            for partition, begin in begins.items():
                wanted.update(f"{partition} {offset}" for offset in range(begin, COUNT))

            def arrived() -> bool:
                return output.exists() and len(output.read_text().splitlines()) >= wanted.total()

            await wait_until(arrived, f"{wanted.total()} records", timeout_seconds=60)
            await running.wait_for_phase("numbers", "Completed")
            assert Counter(output.read_text().splitlines()) == wanted

        running.cluster.add_service("numbers", app("numbers_source"))
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await written(a=0, b=0)
        said = await running.conveyor("seek", "numbers", "--to", "start")
        assert f"numbers a: from {COUNT} to the beginning" in said
        await written(a=0, b=0)
        await running.conveyor("seek", "numbers", "--partition", "b", "--to", "150")
        await written(b=150)
        oldest.write_text("120")
        await running.conveyor("seek", "numbers", "--partition", "a", "--to", "50")

        async def told() -> bool:
            said = await running.conveyor("why", "numbers")
            return "offset 50 is gone; the oldest is 120" in said

        await wait_until(told, "the reason", timeout_seconds=30)
        await running.conveyor("seek", "numbers", "--partition", "a", "--to", "start")
        await written(a=120)


FILES = ["a.csv", "b.csv", "c d.csv", "e.csv"]
FORMS = {
    # For each source: its last position as displayed, a position to seek to, the number of files
    # before that position, and an invalid position.
    "names": ("e.csv", "b.csv", 2, None),
    "numbers": ("3", "1", 2, "b.csv"),
    "tokens": ("base64:YmUuY3N2", "base64:YmMgZC5jc3Y=", 3, "b.csv"),
    "foreign": ("base64:/wQ=", "base64:/wM=", 3, "b.csv"),
}


async def test_positions_are_typed_as_the_source_gave_them(tmp_path: Path) -> None:
    """`seek` accepts positions in the form that `conveyor get positions` prints."""
    output = tmp_path / "written"
    environment = {"APPEND_OUTPUT": str(output), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("shelf", app("shelf_sources"))
        running.cluster.add_service("foreign", app("foreign_source"))
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(5)

        async def reads_from(name: str, begin: int) -> None:
            """Wait until the source has delivered the files from `begin` on, and nothing else."""
            wanted = [
                f"{'foreign' if name == 'foreign' else FILES[offset]} {offset}"
                for offset in range(begin, len(FILES))
            ]

            def arrived() -> bool:
                return output.exists() and len(output.read_text().splitlines()) >= len(wanted)

            await wait_until(arrived, f"{name} from {begin}", timeout_seconds=30)
            await running.wait_for_phase(name, "Completed")
            assert output.read_text().splitlines() == wanted
            output.unlink()

        async def conveyor(*arguments: str, expect: int = 0) -> str:
            """Run the command in this process, because many start-ups would take a minute."""
            words = ["--endpoint", running.cluster.endpoints, *arguments]
            done = await asyncio.to_thread(CliRunner().invoke, cli, words)
            assert done.exit_code == expect, done.output
            return done.output

        for name, (last, typed, begin, wrong) in FORMS.items():
            await running.apply_documents(PIPELINE.replace("numbers", name))
            await reads_from(name, 0)
            listed = json.loads(await conveyor("get", "positions", name, "-o", "json"))
            assert [found["position"] for found in listed["items"]] == [last]
            if wrong is not None:
                said = await conveyor("seek", name, "--to", wrong, "-y", expect=1)
                assert f"the last committed one is {last}" in said
            await conveyor("seek", name, "--to", typed, "-y")
            await reads_from(name, begin)
