"""Record a release's stored data and the values that later releases must read from it.

A recording has the data directories of three routers and a sidecar, a cluster backup, the
application that produced the data, and `facts.json`.
"""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from compatibility.running import DIRECTORIES, PIPELINE, Shop
from conveyor_raft.cli.group import cli as conveyor_raft
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.dead_letters import DeadLetter, read_dead_letters

BACKUP = "cluster.backup"
FACTS = "facts.json"
LETTERS = Path("sidecar", "dead-letters", f"default~{PIPELINE}")
OF_PROCESSES = ("LOCK", "lock", "*.tmp", "spill", "RESERVE")
"""Files that a process needs only while it runs."""

Facts = dict[str, Any]


def told(positions: Iterable[Any]) -> list[Facts]:
    """Convert stored or reported positions to the format of `facts.json`."""
    return [
        {
            "stage": one.stage,
            "partition": one.partition,
            "term": one.term,
            "ordinal": one.ordinal,
            "position": (one.position or b"").decode(),
        }
        for one in positions
    ]


async def facts(shop: Shop) -> Facts:
    """Return the stored values as the running cluster reports them."""
    status = await shop.admin.cluster_status()
    pipeline = await shop.admin.pipeline_status(PIPELINE)
    return {
        "cluster": status.cluster_id,
        "sidecar": (shop.cluster.directory / "sidecar" / "sidecar-id").read_text().strip(),
        "pipeline": {"name": pipeline.pipeline, "version": pipeline.version},
        "positions": told(pipeline.positions),
        "dead_letters": letters(shop.cluster.directory),
    }


def letters(directory: Path) -> list[Facts]:
    """Return the dead letters in the sidecar's data directory.

    Raises:
        ValueError: A dead letter is corrupt.
    """
    found = list(read_dead_letters(directory / LETTERS))
    damaged = [one for one in found if not isinstance(one, DeadLetter)]
    if damaged:
        raise ValueError(f"dead letters are damaged: {damaged}")
    return [
        {
            "stage": one.stage,
            "cause": one.kind,
            "reason": one.reason,
            "payload": Record.FromString(one.record).payload.decode(),
        }
        for one in found
        if isinstance(one, DeadLetter)
    ]


def copied(stored: Path, directory: Path) -> None:
    """Copy a recording's data directories into `directory`."""
    for name in DIRECTORIES:
        shutil.copytree(stored / name, directory / name, copy_function=shutil.copyfile)


async def keep(shop: Shop, stored: Path) -> None:
    """Save the facts and a backup, stop all processes, and copy their data directories."""
    (stored / FACTS).write_text(json.dumps(await facts(shop), indent=2) + "\n")
    router = shop.cluster.processes["router-1"].command
    address = next(word for word in router if word.startswith("--raft-addr=")).partition("=")[2]
    await asyncio.to_thread(run_raft, "backup", "--endpoint", address, str(stored / BACKUP))
    shop.cluster.close()
    ignore = shutil.ignore_patterns(*OF_PROCESSES)
    for name in DIRECTORIES:
        shutil.copytree(shop.cluster.directory / name, stored / name, ignore=ignore)


def run_raft(*words: str) -> str:
    """Run the `conveyor-raft` command and return its output.

    Raises:
        RuntimeError: The command failed.
    """
    result = CliRunner().invoke(conveyor_raft, words)
    if result.exit_code:
        raise RuntimeError(f"conveyor-raft {' '.join(words)}: {result.output}")
    return result.output
