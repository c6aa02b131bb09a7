"""`Backups`: takes a backup on any node and restores one through the leader.

This is the part of `BackupServiceImpl` that is independent of gRPC. An application can use it
directly: `await Backups(node, directory).create()`.

Invariants:

* A backup contains every command acknowledged before the request, because the node first performs a
  linearizable read. The backup is a copy of the node's snapshot, so it does not pause the node or
  hold the state in memory.
* A restore goes through the log (`machines.generations`) and changes nothing before its last entry.
  Only the leader starts restores, one at a time.
* Detectable problems are rejected before anything is proposed: a corrupt file, another state
  machine, a newer format, or a state too large for the log.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from conveyor_raft.backup.format import (
    BackupFile,
    BackupHeader,
    BackupMember,
    BackupState,
)
from conveyor_raft.backup.node_protocol import BackupNode
from conveyor_raft.backup.store import BackupStore, ListedBackup
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.errors import (
    BackupError,
    BackupUnsuitable,
    Busy,
    CommandRejected,
    NotLeader,
    RaftError,
    UnknownOutcome,
)
from conveyor_raft.events import RaftEvent
from conveyor_raft.machines.generations import (
    RESTORE_BYTES_MAX,
    AbandonRestore,
    BeginRestore,
    FinishRestore,
    RestorePiece,
    pack_piece,
)
from conveyor_raft.machines.sessions import HEAD_BYTES, describe_state
from conveyor_raft.storage.snapshots import OpenSnapshot

_PIECE_BYTES = 256 * 1024
_PIECES_IN_FLIGHT = 8
_TIMEOUT_SECONDS = 60.0
_READ_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore or of its validation."""

    backup: BackupFile
    generation: int
    index: int
    """The applied index after the restore, or 0 if the backup was only validated."""
    warnings: tuple[str, ...]


class Backups:
    """The backups of one node.

    `directory` defaults to `RaftConfig.backup_dir`, or else to `backups` in the data directory.
    """

    def __init__(self, node: BackupNode, directory: Path | None = None) -> None:
        directory = directory or node.config.backup_dir
        if directory is None:
            data_dir = node.config.data_dir
            if data_dir is None:
                raise ValueError("a node without data_dir needs an explicit backup directory")
            directory = data_dir / "backups"
        self.node = node
        self.store = BackupStore(directory)
        self._restoring = asyncio.Lock()

    async def create(self, description: str = "", *, allow_stale: bool = False) -> BackupFile:
        """Back up everything that was acknowledged before this call.

        With `allow_stale`, the node backs up its local state without consulting the leader. No file
        is left after a failure.

        Raises:
            ReadError: The node could not confirm that its state is current.
            NotLeader: No leader is known.
            BackupFailed: The backup could not be written.
            StorageError: The snapshot could not be written.
        """
        node = self.node
        try:
            if not allow_stale:
                await node.read(_nothing, timeout=_READ_SECONDS)
            meta, snapshot = await node.open_snapshot()
            with snapshot:
                header = _header(node, meta, snapshot, description)
                backup = await asyncio.to_thread(self.store.write, header, snapshot.file)
        except RaftError as error:
            node.events.tell(RaftEvent.BACKUP_FAILED, reason=str(error))
            raise
        state = backup.header.state
        node.events.tell(RaftEvent.BACKUP_TAKEN, backup=backup.header.backup_id, index=state.index)
        return backup

    async def list(self) -> list[ListedBackup]:
        """Return this node's backups, newest first."""
        return await asyncio.to_thread(self.store.list)

    async def get(self, backup_id: str) -> BackupFile:
        """Verify and return a backup."""
        return await asyncio.to_thread(self.store.get, backup_id)

    async def delete(self, backup_id: str) -> None:
        """Delete a backup from this node."""
        await asyncio.to_thread(self.store.delete, backup_id)
        self.node.events.tell(RaftEvent.BACKUP_DELETED, backup=backup_id)

    def state(self) -> BackupState:
        """Return the metadata that a backup taken now would have."""
        node = self.node
        return BackupState(
            cluster_id=node.cluster_id,
            node_id=node.node_id,
            index=node.applied_index,
            term=node.term,
            timestamp_ms=time.time_ns() // 1_000_000,
            generation=node.generation,
            visible_index=node.applied_index + node.index_shift,
            machine=machine_name(node.machine),
            machine_version=machine_version(node.machine),
            members=tuple(
                BackupMember(
                    node_id=member.node_id,
                    raft_address=member.raft_address,
                    client_address=member.client_address,
                )
                for member in node.members
            ),
            release=release(),
        )

    # ------------------------------------------------------------------ restoring

    async def restore(self, backup_id: str, *, validate_only: bool = False) -> Restored:
        """Restore the cluster from a backup and wait until the restore is committed.

        Everything acknowledged after the backup is rolled back, all sessions end and the generation
        is incremented. The membership does not change.

        Raises:
            NotLeader: Another node is the leader. Upload and restore the backup there.
            BackupError: The backup is corrupt or does not fit this cluster. Nothing was changed.
            UnknownOutcome: The restore may or may not have happened. Check the generation.
        """
        backup = await self.get(backup_id)
        warnings = await asyncio.to_thread(self._check, backup)
        generation = self.node.generation + 1
        if validate_only:
            return Restored(backup, generation, 0, warnings)
        if self._restoring.locked():
            raise Busy("another restore is in progress on this node; retry when it has finished")
        async with self._restoring:
            self._check_leads()
            self.node.events.tell(RaftEvent.RESTORE_BEGAN, backup=backup_id)
            try:
                generation = await self._restore(backup)
            except RaftError as error:
                self.node.events.tell(RaftEvent.RESTORE_FAILED, backup=backup_id, reason=str(error))
                raise
        return Restored(backup, generation, self.node.applied_index, warnings)

    def _check(self, backup: BackupFile) -> tuple[str, ...]:
        """Reject an unsuitable backup, or return warnings about it. Blocks on I/O."""
        header, node = backup.header, self.node
        state, own = header.state, machine_name(node.machine)
        if state.machine != own:
            raise BackupUnsuitable(
                f"the backup is of the state machine {state.machine!r}, but this cluster runs "
                f"{own!r}; restore it into a cluster with the same state machine"
            )
        known = machine_version(node.machine)
        if state.machine_version > known:
            raise BackupUnsuitable(
                f"the backup has version {state.machine_version} of {own!r}, but this release "
                f"supports only {known}; upgrade the nodes first"
            )
        if header.state_size > RESTORE_BYTES_MAX:
            raise BackupUnsuitable(
                f"the state has {header.state_size} bytes, but at most {RESTORE_BYTES_MAX} can be "
                "restored into a running cluster; restore it offline with `conveyor-raft restore "
                "--data-dir`"
            )
        with backup.open_state() as file:
            try:
                describe_state(file.read(HEAD_BYTES))
            except ValueError as error:
                raise BackupUnsuitable(f"the state cannot be read: {error}") from None
        warnings = []
        if state.cluster_id != node.cluster_id:
            warnings.append(
                f"the backup is from cluster {state.cluster_id[:12]}, but this is cluster "
                f"{node.cluster_id[:12]}"
            )
        elif (undone := node.applied_index - state.index) > 0:
            warnings.append(f"{undone} entries after the backup will be rolled back")
        if state.release != release():
            warnings.append(
                f"the backup was written by release {state.release}, and this is release "
                f"{release()}"
            )
        return tuple(warnings)

    def _check_leads(self) -> None:
        node, leader = self.node, self.node.leader_member
        if node.is_leader:
            return
        if leader is None:
            raise NotLeader(term=node.term)
        raise NotLeader(leader.node_id, leader.raft_address, leader.client_address, node.term)

    async def _restore(self, backup: BackupFile) -> int:
        node, header = self.node, backup.header
        begin = BeginRestore(
            header.state_size,
            bytes.fromhex(header.state_sha256),
            header.state.visible_index,
            header.state.cluster_id != node.cluster_id,
        )
        restore_id: int | None = None
        try:
            restore_id = await node.propose(begin, timeout=_TIMEOUT_SECONDS)
            await self._send(backup, restore_id)
        except RaftError as error:
            if restore_id is not None:
                with suppress(RaftError):  # Otherwise the staged restore times out.
                    await node.propose(AbandonRestore(restore_id), timeout=_READ_SECONDS)
            if isinstance(error, UnknownOutcome):
                raise BackupError(
                    f"the restore was interrupted ({error.reason}); nothing was changed, so start "
                    "it again on the leader"
                ) from error
            raise
        try:
            generation: int = await node.propose(
                FinishRestore(restore_id), timeout=_TIMEOUT_SECONDS
            )
        except CommandRejected as refusal:
            raise BackupUnsuitable(f"{refusal}; nothing was changed") from refusal
        return generation

    async def _send(self, backup: BackupFile, restore_id: int) -> None:
        """Propose the chunks, a few at a time, and stop at the first failure."""
        node = self.node
        size = max(1, min(_PIECE_BYTES, node.config.max_payload_bytes * 3 // 4 - 256))
        pieces = backup.state_pieces(size)
        flying: deque[asyncio.Future[Any]] = deque()
        number = 0
        try:
            async with asyncio.timeout(_TIMEOUT_SECONDS * (1 + backup.size / RESTORE_BYTES_MAX)):
                while (packed := await asyncio.to_thread(_next_packed, pieces)) is not None:
                    command = RestorePiece(restore_id, number, packed)
                    flying.append(node.propose_nowait(command))
                    number += 1
                    if len(flying) >= _PIECES_IN_FLIGHT:
                        await flying.popleft()
                while flying:
                    await flying.popleft()
        except TimeoutError:
            raise UnknownOutcome("the cluster is committing too slowly") from None
        finally:
            for future in flying:
                future.cancel()


def machine_name(machine: Any) -> str:
    """Return a state machine's `machine_name`, or else its qualified class name."""
    kind = type(machine)
    return str(getattr(machine, "machine_name", f"{kind.__module__}.{kind.__qualname__}"))


def machine_version(machine: Any) -> int:
    """Return a state machine's `snapshot_version`, or 1."""
    return int(getattr(machine, "snapshot_version", 1))


def release() -> str:
    """Return the installed release of conveyor-raft."""
    try:
        return version("conveyor-raft")
    except PackageNotFoundError:
        return "unknown"


def members_of(membership: Membership) -> tuple[BackupMember, ...]:
    """Convert a membership to the member list of a backup."""
    return tuple(
        BackupMember(
            node_id=member.node_id,
            raft_address=member.raft_address,
            client_address=member.client_address,
            part="learner" if member.node_id in membership.learners else "voter",
        )
        for member in membership.members
        if member.node_id not in membership.leaving
    )


def _header(
    node: BackupNode, meta: SnapshotMeta, snapshot: OpenSnapshot, description: str
) -> BackupHeader:
    head = describe_state(snapshot.file.read(HEAD_BYTES))
    snapshot.file.seek(0)
    state = BackupState(
        cluster_id=node.cluster_id,
        node_id=node.node_id,
        index=meta.index,
        term=meta.term,
        timestamp_ms=meta.timestamp_ms,
        generation=head.generation,
        visible_index=meta.index + head.shift,
        machine=machine_name(node.machine),
        machine_version=machine_version(node.machine),
        members=members_of(meta.membership),
        release=release(),
    )
    return BackupHeader(
        state=state,
        created_at_ms=time.time_ns() // 1_000_000,
        state_size=snapshot.size,
        state_sha256=snapshot.digest.hex(),
        description=description,
    )


def _next_packed(pieces: Iterator[bytes]) -> bytes | None:
    piece = next(pieces, None)
    return None if piece is None else pack_piece(piece)


def _nothing(state: Any) -> None:
    """Do nothing. The read serves only as a barrier."""
