"""Offline recovery from a surviving node or from a backup.

When a majority is permanently lost, the cluster cannot commit anything, and the operator must
decide which state to keep. `recover` turns one surviving directory into a single-node cluster.
`seed` creates a member's directory from a backup. Both assign a new cluster ID, so that returning
nodes of the old cluster are rejected. Both also start a new generation (`machines.generations`),
which invalidates old sessions and fencing tokens.

The new data takes effect only once it is complete and durable (`offline.directory_swap`), and the
old data is kept by default. An interrupted operation can be run again.

Compare etcd's `--force-new-cluster` and `snapshot restore`, and Consul's `peers.json`.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO

from conveyor_raft.backup.format import BackupFile
from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import (
    ClusterId,
    EntryKind,
    HardState,
    Incarnation,
    LogId,
    LogIndex,
    Member,
    NodeId,
    Term,
)
from conveyor_raft.errors import Failed
from conveyor_raft.machines.generations import BeginGeneration, encode_generation_command
from conveyor_raft.offline.directory import DataDirectory, read_directory
from conveyor_raft.offline.directory_swap import exchange, number_database, workplace
from conveyor_raft.offline.ownership import give, owner_of
from conveyor_raft.storage.directory import DirectoryLock, make_directory, refusal
from conveyor_raft.storage.snapshot_files import SnapshotFiles
from conveyor_raft.storage.sqlite import SQLiteLogStorage

_PIECE_BYTES = 1024 * 1024
_OF_THE_DISK = "lost+found"
"""The directory that every fresh ext4 volume contains."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """The result of `recover`."""

    cluster_id: ClusterId
    node_id: NodeId
    last_index: LogIndex
    """The last entry retained from the old cluster."""
    former: Path | None
    """The location of the original contents, if they were kept."""


async def recover(path: Path, *, keep: bool = True) -> Recovered:
    """Make a directory's node the only member of a new cluster, keeping its whole log.

    Uncommitted entries become committed, and entries that only the lost nodes had are lost. With
    `keep`, the original contents are saved next to the directory, or inside it if it is a mount
    point.

    Raises:
        StorageError: The directory cannot be used. Nothing was changed.
    """
    path = _named(path)
    directory = await read_directory(path, to_change=True)
    if directory.membership is None:
        raise Failed(f"{path} contains no cluster: its node never became a member of one")
    lock = DirectoryLock(path)
    lock.acquire()
    try:
        with workplace(path) as fresh:
            cluster_id = await _rebuild(directory, directory.membership, fresh)
            former = await asyncio.to_thread(exchange, directory, fresh, keep=keep)
    except OSError as error:
        raise refusal(path, error) from error
    finally:
        lock.release()
    node_id = NodeId(directory.record.node_id)
    return Recovered(cluster_id, node_id, directory.last_id.index, former)


def _named(path: Path) -> Path:
    """Resolve paths such as `.`, so that the last component is the directory's name."""
    return path.resolve() if path.name in {"", ".."} else path


async def _rebuild(directory: DataDirectory, membership: Membership, fresh: Path) -> ClusterId:
    """Write a single-node cluster with the data of `directory` into `fresh`."""
    last, meta = directory.last_id, directory.snapshot
    term = Term(max(directory.stored.loaded.hard_state.term, last.term) + 1)
    cluster_id = ClusterId(secrets.token_bytes(32))
    await asyncio.to_thread(number_database, directory, fresh)
    storage = SQLiteLogStorage(fresh)
    try:
        stored = await storage.open(directory.record.node_id)
        await storage.form(cluster_id, LoadedState(HardState(term, None)))
        frames = directory.frames
        if meta is not None:
            with await SnapshotFiles(directory.path).open(meta) as snapshot:
                await storage.snapshots.put(meta, partial(shutil.copyfileobj, snapshot.file))
            await storage.write(Write(1, None, meta, None, ()))
            frames = _after(frames, meta.index)
        own = _own_member(directory, membership, stored.incarnation)
        alone = Membership((own,), version=LogId(LogIndex(last.index + 1), term))
        begin = (
            _frame(directory, 1, term, EntryKind.CONFIG, alone.encode()),
            _frame(directory, 2, term, EntryKind.COMMAND, _begin_generation()),
        )
        await storage.write(Write(2, None, None, None, (*frames, *begin)))
    finally:
        await storage.close()
    return cluster_id


async def seed(
    path: Path, backup: BackupFile, node_id: int, members: Sequence[Member], word: str = ""
) -> ClusterId:
    """Create the data directory of one member of a new cluster from a backup.

    Call this for every member with the same backup, members and `word`. The word distinguishes this
    cluster from others with the same backup and members. A member without a client address gets the
    one in the backup.

    Raises:
        Failed: The directory is not empty, or a write failed. Partial results are removed.
        BackupDamaged: The backup changed while it was being read.
    """
    await asyncio.to_thread(check_free, path)
    ids = [member.node_id for member in members]
    if node_id not in ids:
        raise Failed(f"node {node_id} is not among the members {ids}")
    cluster_id = _cluster_id(backup, members, word)
    owner = owner_of(path)
    made = await asyncio.to_thread(make_directory, path)
    storage = SQLiteLogStorage(path)
    try:
        stored = await storage.open(node_id)
        await _fill(storage, stored.incarnation, backup, members, cluster_id)
        await storage.close()
        await asyncio.to_thread(give, [*made, *_content(path)], owner)
    except BaseException:
        await storage.close()
        await asyncio.to_thread(_clear, path, begun=path in made)
        raise
    return cluster_id


async def _fill(
    storage: SQLiteLogStorage,
    incarnation: Incarnation,
    backup: BackupFile,
    members: Sequence[Member],
    cluster_id: ClusterId,
) -> None:
    """Write a backup's state and the new cluster's membership to the storage."""
    state = backup.header.state
    alone = incarnation if len(members) == 1 else Incarnation(b"")
    known = {one.node_id: one.client_address for one in state.members}
    cluster = tuple(
        member._replace(
            client_address=member.client_address or known.get(member.node_id, ""),
            incarnation=alone,
        )
        for member in members
    )
    last = LogId(LogIndex(state.index), Term(state.term))
    meta = SnapshotMeta(*last, state.timestamp_ms, Membership(cluster, version=last))
    term = Term(state.term + 1)
    command = _begin_generation()
    frame = Frame.build(
        LogIndex(last.index + 1), term, state.timestamp_ms, EntryKind.COMMAND, [command]
    )

    def write(file: BinaryIO) -> None:
        for piece in backup.state_pieces(_PIECE_BYTES):
            file.write(piece)

    # Write the cluster ID first, so that a directory left incomplete by a crash is rejected instead
    # of being mistaken for a new node.
    await storage.form(cluster_id, LoadedState(HardState(term, None)))
    await storage.snapshots.put(meta, write)
    await storage.write(Write(1, None, meta, None, (frame,)))


def check_free(path: Path) -> None:
    """Reject a directory that is not empty."""
    try:
        if any(found.name != _OF_THE_DISK for found in path.iterdir()):
            raise Failed(
                f"{path} is not empty; give an empty directory or one that does not exist yet"
            )
    except FileNotFoundError:
        return
    except OSError as error:
        raise refusal(path, error) from error


def _clear(path: Path, *, begun: bool) -> None:
    """Remove partial results, and the directory itself if `begun` says that it is new."""
    for found in _content(path):
        if found.is_dir():
            shutil.rmtree(found, ignore_errors=True)
        else:
            found.unlink(missing_ok=True)
    if begun:
        shutil.rmtree(path, ignore_errors=True)


def _content(path: Path) -> list[Path]:
    """Return all paths under a directory, except `lost+found`."""
    own = (found for found in path.glob("*") if found.name != _OF_THE_DISK)
    return [found for top in own for found in (top, *top.rglob("*"))]


def _own_member(
    directory: DataDirectory, membership: Membership, incarnation: Incarnation
) -> Member:
    node_id = NodeId(directory.record.node_id)
    known = membership.get(node_id)
    if known is None:
        return Member(node_id, "", "", incarnation)
    return known._replace(incarnation=incarnation)


def _frame(
    directory: DataDirectory, offset: int, term: Term, kind: EntryKind, payload: bytes
) -> Frame:
    index = LogIndex(directory.last_id.index + offset)
    return Frame.build(index, term, directory.timestamp_ms, kind, [payload])


def _begin_generation() -> bytes:
    return encode_generation_command(BeginGeneration())


def _cluster_id(backup: BackupFile, members: Sequence[Member], word: str) -> ClusterId:
    header = backup.header
    digest = hashlib.sha256(f"restore {header.backup_id} {header.state_sha256} {word}".encode())
    for member in sorted(members):
        digest.update(f" {member.node_id}={member.raft_address}".encode())
    return ClusterId(digest.digest())


def _after(frames: Sequence[Frame], index: LogIndex) -> tuple[Frame, ...]:
    """Return the frames after an index, splitting the frame that contains it."""
    first = LogIndex(index + 1)
    return tuple(
        frame if frame.first_index >= first else frame.slice(first, frame.last_index)
        for frame in frames
        if frame.last_index >= first
    )
