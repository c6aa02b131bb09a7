"""`Backups`: taking one on any node, and making one the state of the cluster, through its leader.

What for: the part of `BackupServiceImpl` that knows nothing of calls; an embedder may use it as it
is: `await Backups(node, directory).create()`.

Rules kept:

* A backup holds everything that was acknowledged before it was asked for: the node confirms its
  place with the leader first, on a follower as well. It is the node's own snapshot, so it stops
  nothing and needs no memory.
* A restoration goes through the log (`machines.generations`); until its last entry nothing has
  changed, and if anything fails before that, nothing has. The leader alone begins one, and one at a
  time.
* What can be known to be wrong is refused before anything is proposed: a damaged file, another
  state machine, a newer release, a state that is too large for the log.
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
    """What a restoration did, or would do."""

    backup: BackupFile
    generation: int
    index: int
    """The entry with which the generation began; 0 if it was only validated."""
    warnings: tuple[str, ...]


class Backups:
    """The backups of one node.

    `directory` is by default `RaftConfig.backup_dir`, and else `backups` in its data directory.
    """

    def __init__(self, node: BackupNode, directory: Path | None = None) -> None:
        directory = directory or node.config.backup_dir
        if directory is None:
            data_dir = node.config.data_dir
            if data_dir is None:
                raise ValueError("a node without data_dir needs a directory for its backups")
            directory = data_dir / "backups"
        self.node = node
        self.store = BackupStore(directory)
        self._restoring = asyncio.Lock()

    async def create(self, description: str = "", *, allow_stale: bool = False) -> BackupFile:
        """Take a backup of everything that was acknowledged before this call.

        With `allow_stale` a node without a leader backs up what it has.

        Raises:
            ReadError, NotLeader: the node cannot know whether it has everything; nothing was kept.
            BackupFailed, StorageError: the disk refused; nothing was kept.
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
        """Return what this node keeps, the newest first."""
        return await asyncio.to_thread(self.store.list)

    async def get(self, backup_id: str) -> BackupFile:
        """Return a backup, checked."""
        return await asyncio.to_thread(self.store.get, backup_id)

    async def delete(self, backup_id: str) -> None:
        """Delete a backup of this node."""
        await asyncio.to_thread(self.store.delete, backup_id)
        self.node.events.tell(RaftEvent.BACKUP_DELETED, backup=backup_id)

    def state(self) -> BackupState:
        """Return what a backup taken now would stand for."""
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
        """Make a backup the state of the cluster; return when a majority has agreed to it.

        Everything that was acknowledged after the backup was taken is undone; sessions end, and the
        generation counts up. The membership stays as it is.

        Raises:
            NotLeader: another node leads; upload it there, and restore it there.
            BackupError: it is damaged, or no state for this cluster; nothing has changed.
            UnknownOutcome: it may be restored or not; the generation tells.
        """
        backup = await self.get(backup_id)
        warnings = await asyncio.to_thread(self._check, backup)
        generation = self.node.generation + 1
        if validate_only:
            return Restored(backup, generation, 0, warnings)
        if self._restoring.locked():
            raise Busy("another restoration is under way here; try again when it has ended")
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
        """Refuse what can be known to be wrong; return what is merely worth knowing. Blocking."""
        header, node = backup.header, self.node
        state, own = header.state, machine_name(node.machine)
        if state.machine != own:
            raise BackupUnsuitable(
                f"the backup is of the state machine {state.machine!r}, this cluster runs {own!r};"
                " restore it into a cluster of the other kind"
            )
        known = machine_version(node.machine)
        if state.machine_version > known:
            raise BackupUnsuitable(
                f"the backup has version {state.machine_version} of {own!r}, this release knows"
                f" {known}; update the nodes first"
            )
        if header.state_size > RESTORE_BYTES_MAX:
            raise BackupUnsuitable(
                f"the state has {header.state_size} bytes; at most {RESTORE_BYTES_MAX} are restored"
                " into a running cluster. Restore it offline: conveyor-raft restore --data-dir"
            )
        with backup.open_state() as file:
            try:
                describe_state(file.read(HEAD_BYTES))
            except ValueError as error:
                raise BackupUnsuitable(f"the state cannot be read: {error}") from None
        warnings = []
        if state.cluster_id != node.cluster_id:
            warnings.append(
                f"the backup is of the cluster {state.cluster_id[:12]}, this is"
                f" {node.cluster_id[:12]}"
            )
        elif (undone := node.applied_index - state.index) > 0:
            warnings.append(f"{undone} entries after the backup will be undone")
        if state.release != release():
            warnings.append(f"release {state.release} wrote it, this is {release()}")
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
                with suppress(RaftError):  # What is not abandoned is forgotten with time.
                    await node.propose(AbandonRestore(restore_id), timeout=_READ_SECONDS)
            if isinstance(error, UnknownOutcome):
                raise BackupError(
                    f"the restoration was interrupted ({error.reason}); nothing has changed, begin"
                    " it again on the node that leads"
                ) from error
            raise
        try:
            generation: int = await node.propose(
                FinishRestore(restore_id), timeout=_TIMEOUT_SECONDS
            )
        except CommandRejected as refusal:
            raise BackupUnsuitable(f"{refusal}; nothing has changed") from refusal
        return generation

    async def _send(self, backup: BackupFile, restore_id: int) -> None:
        """Propose the pieces, a few at a time; the first that fails ends it."""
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
            raise UnknownOutcome("the cluster agrees too slowly") from None
        finally:
            for future in flying:
                future.cancel()


def machine_name(machine: Any) -> str:
    """Return the type of a state machine: its `machine_name`, or the name of its class."""
    kind = type(machine)
    return str(getattr(machine, "machine_name", f"{kind.__module__}.{kind.__qualname__}"))


def machine_version(machine: Any) -> int:
    """Return the version of its snapshots: its `snapshot_version`, or 1."""
    return int(getattr(machine, "snapshot_version", 1))


def release() -> str:
    """Return the installed release of conveyor-raft."""
    try:
        return version("conveyor-raft")
    except PackageNotFoundError:
        return "unknown"


def members_of(membership: Membership) -> tuple[BackupMember, ...]:
    """Return the members as a backup names them."""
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
    """Read nothing; what counts is when."""
