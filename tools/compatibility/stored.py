"""What a release stores, and what a later one must still show of it.

A set has the folders of three routers and a sidecar, a backup of the cluster, the application that
filled them, and `facts.json`.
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
"""What a process needs only while it lives."""

Facts = dict[str, Any]


def told(positions: Iterable[Any]) -> list[Facts]:
    """Return positions, as a router keeps them or tells them, in the form of `facts.json`."""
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
    """Return what the running cluster shows of what it has stored."""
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
    """Return the dead letters in the sidecar's folder.

    Raises:
        ValueError: One of them is damaged.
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
    """Copy the folders of a set, which stays as it is, into a directory."""
    for name in DIRECTORIES:
        shutil.copytree(stored / name, directory / name, copy_function=shutil.copyfile)


async def keep(shop: Shop, stored: Path) -> None:
    """Take a backup and the facts, end all processes, and keep what they leave behind."""
    (stored / FACTS).write_text(json.dumps(await facts(shop), indent=2) + "\n")
    router = shop.cluster.processes["router-1"].command
    address = next(word for word in router if word.startswith("--raft-addr=")).partition("=")[2]
    await asyncio.to_thread(run_raft, "backup", "--endpoint", address, str(stored / BACKUP))
    shop.cluster.close()
    ignore = shutil.ignore_patterns(*OF_PROCESSES)
    for name in DIRECTORIES:
        shutil.copytree(shop.cluster.directory / name, stored / name, ignore=ignore)


def run_raft(*words: str) -> str:
    """Run the command `conveyor-raft`; return what it printed.

    Raises:
        RuntimeError: It failed.
    """
    result = CliRunner().invoke(conveyor_raft, words)
    if result.exit_code:
        raise RuntimeError(f"conveyor-raft {' '.join(words)}: {result.output}")
    return result.output
