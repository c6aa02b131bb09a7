"""The two changes that no running cluster can make: one survivor goes on alone; a backup begins.

What for: when a majority is gone for good, nothing can be agreed any more, and the operator must
decide what counts. `recover` makes one surviving directory a cluster of one, and `seed` makes the
directory of a member out of a backup. Both begin a new cluster (another cluster id), so that nodes
of the former one that come back are refused, and a new generation (`machines.generations`), so that
sessions and fencing tokens of the former life are void.

Rules kept: what is new counts when it is whole and durable (`offline.exchange`), and the old is
kept unless the caller says otherwise; what was interrupted is begun again.

Theory: etcd's `--force-new-cluster` and `snapshot restore`; Consul's `peers.json`.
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
"""What an ext4 volume has in it from the beginning."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """What was made."""

    cluster_id: ClusterId
    node_id: NodeId
    last_index: LogIndex
    """The last entry of the former life that counts."""
    former: Path | None
    """Where the directory is as it was."""


async def recover(path: Path, *, keep: bool = True) -> Recovered:
    """Make a directory's node the only member of a new cluster, with everything in its log.

    Entries that the former cluster had not agreed upon count from now on; entries that only lost
    nodes had are lost. The directory as it was is kept beside it, or within it if it is a mount
    point, unless told otherwise.

    Raises:
        StorageError: the directory cannot be used; nothing was changed.
    """
    path = _named(path)
    directory = await read_directory(path, to_change=True)
    if directory.membership is None:
        raise Failed(f"{path} has no cluster in it: its node never became a member of one")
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
    """Return a path that ends with the directory's own name, as `.` does not."""
    return path.resolve() if path.name in {"", ".."} else path


async def _rebuild(directory: DataDirectory, membership: Membership, fresh: Path) -> ClusterId:
    """Write the directory of a cluster of one, with what the other has."""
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
    """Make the directory of one member of a new cluster, whose state is the backup's.

    Do it for every member, with the same backup, members and word; the word tells this cluster from
    another one of the same backup and members. A member without a client address has the one that
    the backup knows.

    Raises:
        Failed: the directory is in use, or the disk refused it; what was begun is removed.
        BackupDamaged: the backup has changed.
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
    """Write the state of a backup, and the members of the cluster that begins with it."""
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

    # The cluster first: what a crash leaves behind is refused then, not taken for a new node.
    await storage.form(cluster_id, LoadedState(HardState(term, None)))
    await storage.snapshots.put(meta, write)
    await storage.write(Write(1, None, meta, None, (frame,)))


def check_free(path: Path) -> None:
    """Refuse a directory with something in it."""
    try:
        if any(found.name != _OF_THE_DISK for found in path.iterdir()):
            raise Failed(f"{path} is not empty; name an empty directory, or one that is to be made")
    except FileNotFoundError:
        return
    except OSError as error:
        raise refusal(path, error) from error


def _clear(path: Path, *, begun: bool) -> None:
    """Remove what was begun in a directory, and the directory if it was."""
    for found in _content(path):
        if found.is_dir():
            shutil.rmtree(found, ignore_errors=True)
        else:
            found.unlink(missing_ok=True)
    if begun:
        shutil.rmtree(path, ignore_errors=True)


def _content(path: Path) -> list[Path]:
    """Return everything in a directory but what the disk itself has there."""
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
    """Return the frames behind an index; one that holds it is cut."""
    first = LogIndex(index + 1)
    return tuple(
        frame if frame.first_index >= first else frame.slice(first, frame.last_index)
        for frame in frames
        if frame.last_index >= first
    )
