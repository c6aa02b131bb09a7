"""A project with connectors that is killed under `conveyor dev` and saved by `migrate export`.

The project is `tools/compatibility/application/project/`. When it is killed:

- `cuts` has written the sums of all its tables but committed no position, so only the cut plan in
  the router prevents duplicates;
- `windows` has committed its file, has a dead letter, and has written hour 9. Hour 10 is open.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from compatibility.release import APPLICATION

from conveyor_cli.processes import program
from conveyor_grpc import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from harness import dev_session

ARCHIVE, CODE = "project.state", "code"
SUMS = [(25, sum(range(first, first + 25))) for first in range(0, 100, 25)]


def deliver(project: Path, name: str, sales: dict[str, int]) -> None:
    """Add a file with the cents that were paid at each time of day."""
    lines = [json.dumps({"seen": f"2026-01-01T{at}:00Z", "cents": n}) for at, n in sales.items()]
    (project / "inbox").mkdir(exist_ok=True)
    (project / "inbox" / "next.tmp").write_text("\n".join(lines) + "\n")
    (project / "inbox" / "next.tmp").rename(project / "inbox" / name)


def written(project: Path, table: str) -> list[tuple[Any, ...]]:
    """Return the sorted rows of a sink. Its table has no key, so a duplicate would be visible."""
    uri = f"file:{project}/{table}.sqlite?mode=ro"
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(uri, uri=True)) as database:
        return sorted(database.execute(f"SELECT * FROM {table}"))
    return []


def record(recording: Path) -> None:
    """Run the project, kill it, and keep its code and its archive."""
    shutil.copytree(APPLICATION / "project", recording / CODE, ignore=shutil.ignore_patterns("__*"))
    with tempfile.TemporaryDirectory() as temporary:
        project = shutil.copytree(recording / CODE, Path(temporary, "shop"))
        (project / "hold").touch()
        deliver(project, "b.jsonl", {"09:10": 1, "09:20": 2, "25:00": 3, "10:10": 10, "10:20": 20})
        with dev_session.running(project, signal.SIGKILL) as wait_for:
            wait_for(lambda: written(project, "sums") == SUMS)
            wait_for(lambda: written(project, "hours") == [(9, 3)])
            wait_for(lambda: any(asyncio.run(_offsets(project, "windows"))))
            assert not any(asyncio.run(_offsets(project, "cuts")))
        (project / "hold").unlink()
        export = ["migrate", "export", project, recording / ARCHIVE, "--exclude=*.log"]
        subprocess.run([program("conveyor"), *export], check=True)


async def _offsets(project: Path, pipeline: str) -> list[int]:
    """Return the committed offsets of a running project's pipeline."""
    router = json.loads((project / ".conveyor" / "session.json").read_text())["router"]
    async with LeaderChannel([router]) as channel:
        status = await RouterAdminClient(channel).pipeline_status(pipeline)
    return [position.ordinal for position in status.positions]
