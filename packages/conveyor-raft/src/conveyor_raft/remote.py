"""`RemoteNode`: a running node, asked from outside over its raft port.

    async with RemoteNode("10.0.0.1:7001") as node:
        print((await node.status()).role)
        await node.create_backup("before the upgrade")

What for: operators' tools, the `conveyor-raft` command first of all. Commands of an application do
not go this way: they are its own affair.

Rules kept: every call has a deadline; what the node refuses is raised as the node has raised it;
with `tls` the caller presents a node's certificate, and speaks only with a node of the same domain.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

import grpc

from conveyor_raft.backup.compression import Inflating, compressed
from conveyor_raft.backup.format import BackupFile, read_backup
from conveyor_raft.backup.store import Upload
from conveyor_raft.config import TlsConfig
from conveyor_raft.core.types import Member
from conveyor_raft.errors import BackupFailed, TlsError, Unreachable
from conveyor_raft.transport.channels import open_channel
from conveyor_raft.transport.codec import encode_member
from conveyor_raft.transport.rpc_errors import raised
from conveyor_raft.wire import admin_pb2, admin_pb2_grpc, backup_pb2_grpc
from conveyor_raft.wire import backup_pb2 as pb

_OPTIONS = {"grpc.min_reconnect_backoff_ms": 10_000}
"""There is one node to reach: it may take its time to answer."""
_PIECE_BYTES = 256 * 1024
_FILE_SECONDS = 3_600.0
_RESTORE_SECONDS = 600.0


class RemoteNode:
    """One node at an address; `timeout` is in seconds, for each call that moves no file."""

    def __init__(
        self, address: str, *, tls: TlsConfig | None = None, timeout: float = 10.0
    ) -> None:
        self.address = address
        self._tls = tls
        self._timeout = timeout
        self._channel: grpc.aio.Channel | None = None

    async def __aenter__(self) -> Self:
        self._channel = await _dial(self.address, self._tls)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._channel is not None:
            await self._channel.close()

    # ------------------------------------------------------------------ the node

    async def status(self) -> admin_pb2.GetStatusResponse:
        """Return one picture of the node.

        Raises:
            Unreachable: nobody answers there, or no node.
        """
        try:
            return await self._admin.GetStatus(admin_pb2.GetStatusRequest(), timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error

    async def transfer_leadership(self, to: int | None = None) -> int:
        """Have the node hand leadership over; return who leads then. It must lead."""
        request = admin_pb2.TransferLeadershipRequest(to=to or 0)
        try:
            answer = await self._admin.TransferLeadership(request, timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address, changes=True) from error
        return answer.leader_id

    async def change_membership(
        self,
        *,
        add: Sequence[Member] = (),
        promote: Sequence[int] = (),
        remove: Sequence[int] = (),
        update: Sequence[Member] = (),
    ) -> None:
        """Have the node change the membership; it must lead.

        `update`: members with other addresses; without a client address they keep theirs.
        Whoever is promoted must catch up first, so this may take as long as `timeout` allows.
        """
        request = admin_pb2.ChangeMembershipRequest(
            add=map(encode_member, add),
            promote=promote,
            remove=remove,
            update=map(encode_member, update),
        )
        try:
            await self._admin.ChangeMembership(request, timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address, changes=True) from error

    # ------------------------------------------------------------------ its backups

    async def create_backup(
        self, description: str = "", *, allow_stale: bool = False
    ) -> pb.SnapshotInfo:
        """Have the node take a backup into its own directory."""
        request = pb.CreateSnapshotRequest(description=description, allow_stale=allow_stale)
        try:
            answer = await self._backups.CreateSnapshot(request, timeout=_RESTORE_SECONDS)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        return answer.snapshot

    async def list_backups(self) -> list[pb.SnapshotInfo]:
        """Return what the node keeps, the newest first."""
        try:
            answer = await self._backups.ListSnapshots(
                pb.ListSnapshotsRequest(), timeout=self._timeout
            )
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        return list(answer.snapshots)

    async def delete_backup(self, snapshot_id: str) -> None:
        """Have the node delete a backup."""
        request = pb.DeleteSnapshotRequest(snapshot_id=snapshot_id)
        try:
            await self._backups.DeleteSnapshot(request, timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error

    async def state_metadata(self) -> pb.StateMetadata:
        """Return what a backup taken now would stand for."""
        try:
            answer = await self._backups.GetStateMetadata(
                pb.GetStateMetadataRequest(), timeout=self._timeout
            )
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        return answer.state

    async def fetch_backup(
        self,
        snapshot_id: str,
        path: Path,
        compression: pb.Compression.ValueType = pb.COMPRESSION_GZIP,
    ) -> BackupFile:
        """Copy a backup of the node into a file, checked and durable on return.

        Raises:
            BackupError: it did not arrive whole, or this disk refused it; there is no file.
        """
        request = pb.StreamSnapshotRequest(snapshot_id=snapshot_id, compression=compression)
        inflating = Inflating(compression)
        upload: Upload | None = None

        def append(data: bytes) -> None:
            assert upload is not None
            for piece in inflating.feed(data):
                upload.append(piece)

        try:
            async for answer in self._backups.StreamSnapshot(request, timeout=_FILE_SECONDS):
                if upload is None:
                    temporary = path.with_name(f".{path.name}.tmp")
                    upload = Upload(temporary, answer.snapshot.file_size, lambda _: path)
                else:
                    await asyncio.to_thread(append, answer.data)
            if upload is None:
                raise Unreachable(f"{self.address} ended the stream without a word")
            return await asyncio.to_thread(upload.finish)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        finally:
            if upload is not None:
                upload.close()

    async def upload_backup(
        self, path: Path, compression: pb.Compression.ValueType = pb.COMPRESSION_GZIP
    ) -> pb.SnapshotInfo:
        """Copy a file into the node's directory of backups; it is checked here before.

        Raises:
            BackupError: it is no whole backup, or the node has no room; nothing has changed.
        """
        backup = await asyncio.to_thread(read_backup, path)

        async def requests() -> AsyncIterator[pb.UploadSnapshotRequest]:
            header = pb.UploadSnapshotHeader(compression=compression, file_size=backup.size)
            yield pb.UploadSnapshotRequest(header=header)
            with path.open("rb") as file:
                pieces = compressed(iter(lambda: file.read(_PIECE_BYTES), b""), compression)
                while (data := await asyncio.to_thread(next, pieces, None)) is not None:
                    yield pb.UploadSnapshotRequest(data=data)

        try:
            answer = await self._backups.UploadSnapshot(requests(), timeout=_FILE_SECONDS)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        except OSError as error:
            raise BackupFailed(f"cannot read {path}: {error}") from error
        return answer.snapshot

    async def restore_backup(
        self, snapshot_id: str, *, validate_only: bool = False
    ) -> pb.RestoreSnapshotResponse:
        """Make a backup in the node's directory the state of the cluster. The node must lead."""
        request = pb.RestoreSnapshotRequest(snapshot_id=snapshot_id, validate_only=validate_only)
        try:
            return await self._backups.RestoreSnapshot(request, timeout=_RESTORE_SECONDS)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address, changes=True) from error

    @property
    def _admin(self) -> admin_pb2_grpc.RaftAdminAsyncStub:
        assert self._channel is not None
        return admin_pb2_grpc.RaftAdminStub(self._channel)

    @property
    def _backups(self) -> backup_pb2_grpc.BackupServiceAsyncStub:
        assert self._channel is not None
        return backup_pb2_grpc.BackupServiceStub(self._channel)


async def _dial(address: str, tls: TlsConfig | None) -> grpc.aio.Channel:
    if tls is None:
        return open_channel(address, _OPTIONS)
    try:
        from conveyor_raft.transport.credentials import (  # noqa: PLC0415 - an extra
            operator_credentials,
        )
    except ImportError as error:
        raise TlsError("TLS needs the package cryptography; install conveyor-raft[tls]") from error
    credentials = operator_credentials(tls)
    try:
        node_id = await credentials.identify(address)
    except OSError as error:
        raise Unreachable(f"no answer from {address} by TLS: {error}") from error
    channel: grpc.aio.Channel = credentials.channel(address, node_id, _OPTIONS)
    return channel
