"""Conversion between backup metadata and the messages of `BackupService`."""

from __future__ import annotations

from conveyor_raft.backup.format import BackupHeader, BackupMember, BackupState
from conveyor_raft.backup.store import ListedBackup
from conveyor_raft.wire import backup_pb2 as pb
from conveyor_raft.wire import raft_pb2


def encode_state(state: BackupState) -> pb.StateMetadata:
    """Convert backup metadata to a message."""
    fields = state.model_dump(exclude={"members"})
    members = [
        raft_pb2.Member(
            node_id=member.node_id,
            raft_address=member.raft_address,
            client_address=member.client_address,
        )
        for member in state.members
    ]
    return pb.StateMetadata(**fields, members=members)


def decode_state(message: pb.StateMetadata) -> BackupState:
    """Convert a message to backup metadata. The members' `part` is not transmitted."""
    names = set(BackupState.model_fields) - {"members"}
    members = tuple(
        BackupMember(
            node_id=member.node_id,
            raft_address=member.raft_address,
            client_address=member.client_address,
        )
        for member in message.members
    )
    return BackupState(**{name: getattr(message, name) for name in names}, members=members)


def encode_info(header: BackupHeader, file_size: int) -> pb.SnapshotInfo:
    """Convert a backup's header to a message."""
    return pb.SnapshotInfo(
        snapshot_id=header.backup_id,
        state=encode_state(header.state),
        created_at_ms=header.created_at_ms,
        file_size=file_size,
        state_size=header.state_size,
        state_digest=bytes.fromhex(header.state_sha256),
        description=header.description,
    )


def encode_listed(listed: ListedBackup) -> pb.SnapshotInfo:
    """Convert a list entry to a message. An unreadable file has only ID, size and problem."""
    if listed.header is None:
        return pb.SnapshotInfo(
            snapshot_id=listed.backup_id, file_size=listed.size, problem=listed.problem
        )
    return encode_info(listed.header, listed.size)
