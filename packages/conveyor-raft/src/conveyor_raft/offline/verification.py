"""Integrity checks for data directories and backups.

Every part is checked even if an earlier one is damaged. Each finding is one line that says what is
wrong and where, and distinguishes missing data from corrupt data.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from conveyor_raft.backup.format import SUFFIX, read_backup
from conveyor_raft.core.loading import retained_log
from conveyor_raft.errors import RaftError
from conveyor_raft.offline.directory import (
    UNLOCKED,
    DataDirectory,
    copied,
    is_directory,
    read_copy,
)
from conveyor_raft.storage.directory import refusal
from conveyor_raft.storage.hard_state import HardStateFiles
from conveyor_raft.storage.snapshot_files import SnapshotFiles

Verdict = Literal["ok", "note", "damaged"]


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of checking one part. A `note` is informational, not damage."""

    part: str
    verdict: Verdict
    detail: str


async def verify(path: Path) -> list[Finding]:
    """Verify a data directory or a backup.

    Raises:
        Missing: The path does not exist.
        StorageError: See `verify_directory`.
    """
    return await (verify_directory(path) if is_directory(path) else verify_backup(path))


async def verify_directory(path: Path) -> list[Finding]:
    """Verify every file of a data directory.

    Raises:
        Missing: The path does not exist.
        Locked: A running node is using the directory.
        Failed: The path is not a data directory or cannot be read.
    """
    async with copied(path) as copy:
        findings = [] if copy.locked else [Finding("lock", "note", UNLOCKED)]
        findings.append(await asyncio.to_thread(_votes, copy.path))
        try:
            directory = await read_copy(copy)
        except RaftError as error:
            said = str(error).replace(str(copy.path), str(path))
            findings.append(Finding("log", "damaged", said))
        else:
            if directory.copy_explanation:
                findings.append(Finding("place", "note", directory.copy_explanation))
            findings += _log(directory)
            findings += await _snapshots(directory)
        findings += await asyncio.to_thread(_backups, path)
    return findings


async def verify_backup(path: Path) -> list[Finding]:
    """Verify a backup.

    Raises:
        Failed: The file cannot be opened, so its integrity is unknown.
    """
    try:
        path.open("rb").close()
    except OSError as error:
        raise refusal(path, error) from error
    return [await asyncio.to_thread(_backup, path)]


def _votes(copy: Path) -> Finding:
    files = HardStateFiles(copy)
    try:
        record = files.load()
    except RaftError as error:
        return Finding("votes", "damaged", str(error))
    finally:
        files.close()
    if record is None:
        return Finding("votes", "damaged", "hard.0 and hard.1 are missing")
    vote = "no candidate" if record.voted_for is None else f"node {record.voted_for}"
    return Finding("votes", "ok", f"node {record.node_id}, term {record.term}, voted for {vote}")


def _log(directory: DataDirectory) -> list[Finding]:
    stored, last = directory.stored, directory.last_id
    findings = []
    if directory.suspicion:
        findings.append(Finding("log", "damaged", directory.suspicion))
    try:
        retained_log(stored.loaded)
    except RaftError as error:
        findings.append(Finding("log", "damaged", str(error)))
    if not findings:
        kept = (
            "no entries"
            if not directory.frames
            else (
                f"entries {directory.first_index} to {directory.frames[-1].last_index} in "
                f"{len(directory.frames)} frames, checksums and chain verified"
            )
        )
        findings.append(Finding("log", "ok", kept))
    seal = directory.record.seal_index
    if last.index < seal:
        said = f"the log ends at {last.index}, but entries up to {seal} were acknowledged"
        findings.append(Finding("watermark", "damaged", said))
    else:
        said = f"acknowledged up to at least {seal}; the log ends at {last.index}"
        findings.append(Finding("watermark", "ok", said))
    return findings


async def _snapshots(directory: DataDirectory) -> list[Finding]:
    files = SnapshotFiles(directory.path)
    findings = []
    counting: Path | None = None
    if (meta := directory.snapshot) is not None:
        counting = files.path(meta)
        try:
            with await files.open(meta) as snapshot:
                said = f"at index {meta.index}, {snapshot.size} bytes, SHA-256"
            findings.append(Finding("snapshot", "ok", said))
        except RaftError as error:
            findings.append(Finding("snapshot", "damaged", str(error)))
    others = [path for path in sorted(directory.path.glob("snap-*")) if path != counting]
    for path in others:
        if counting is None and directory.suspicion and path == others[-1]:
            said = f"{path.name} is not the snapshot that the log requires: {directory.suspicion}"
            findings.append(Finding("snapshot", "damaged", said))
        else:
            findings.append(Finding("snapshot", "note", f"{path.name} is left over and unused"))
    return findings


def _backups(path: Path) -> list[Finding]:
    return [_backup(found) for found in sorted((path / "backups").glob(f"*{SUFFIX}"))]


def _backup(path: Path) -> Finding:
    try:
        header = read_backup(path).header
    except RaftError as error:
        return Finding("backup", "damaged", str(error))
    said = f"{path.name}: index {header.state.index}, {header.state_size} bytes, SHA-256"
    return Finding("backup", "ok", said)
