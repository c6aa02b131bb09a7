"""`RemoteNode`: an administrative client for the Raft port of a running node.

Operator tools such as the `conveyor-raft` command use it. It does not carry application commands;
the application provides its own API for those.

Every call has a deadline, and errors are re-raised with the type that the node raised. With `tls`,
the client presents a node certificate and connects only to nodes of the same trust domain.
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
"""There is no other node to fail over to, so allow a slow connection."""
_PIECE_BYTES = 256 * 1024
_FILE_SECONDS = 3_600.0
_RESTORE_SECONDS = 600.0


class RemoteNode:
    """An administrative client for one running node.

    ```python
    async with RemoteNode("10.0.0.1:7001") as node:
        print((await node.status()).role)
        await node.create_backup("before the upgrade")
    ```

    Args:
        address: The node's Raft address.
        tls: The certificate of any node, if the cluster uses mutual TLS.
        timeout: The deadline in seconds for calls that do not create, transfer or restore a backup.
    """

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

    # ------------------------------------------------------------------ status and membership

    async def status(self) -> admin_pb2.GetStatusResponse:
        """Return the node's current status.

        Raises:
            Unreachable: No Raft node responds at the address.
        """
        try:
            return await self._admin.GetStatus(admin_pb2.GetStatusRequest(), timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error

    async def transfer_leadership(self, to: int | None = None) -> int:
        """Transfer leadership away from this node and return the new leader's ID."""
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
        """Change the membership. The node must be the leader.

        `update` gives members new addresses; a member without a client address keeps its current
        one. A learner must catch up before it is promoted, so the call can take the full timeout.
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

    # ------------------------------------------------------------------ backups

    async def create_backup(
        self, description: str = "", *, allow_stale: bool = False
    ) -> pb.SnapshotInfo:
        """Create a backup in the node's backup directory."""
        request = pb.CreateSnapshotRequest(description=description, allow_stale=allow_stale)
        try:
            answer = await self._backups.CreateSnapshot(request, timeout=_RESTORE_SECONDS)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        return answer.snapshot

    async def list_backups(self) -> list[pb.SnapshotInfo]:
        """Return the backups stored on the node, newest first."""
        try:
            answer = await self._backups.ListSnapshots(
                pb.ListSnapshotsRequest(), timeout=self._timeout
            )
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        return list(answer.snapshots)

    async def delete_backup(self, snapshot_id: str) -> None:
        """Delete a backup from the node."""
        request = pb.DeleteSnapshotRequest(snapshot_id=snapshot_id)
        try:
            await self._backups.DeleteSnapshot(request, timeout=self._timeout)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error

    async def state_metadata(self) -> pb.StateMetadata:
        """Return the metadata that a backup taken now would have."""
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
        """Download a backup to a file, which is verified and durable when this returns.

        Raises:
            BackupError: The download was incomplete or could not be written. No file is left.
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
                raise Unreachable(f"{self.address} closed the stream without sending any data")
            return await asyncio.to_thread(upload.finish)
        except grpc.aio.AioRpcError as error:
            raise raised(error, self.address) from error
        finally:
            if upload is not None:
                upload.close()

    async def upload_backup(
        self, path: Path, compression: pb.Compression.ValueType = pb.COMPRESSION_GZIP
    ) -> pb.SnapshotInfo:
        """Verify a backup file and upload it to the node's backup directory.

        Raises:
            BackupError: The file is not an intact backup, or the node's disk is full. Nothing was
                changed.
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
        """Restore the cluster from a backup stored on the node, which must be the leader."""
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
        raise TlsError(
            "TLS requires the cryptography package; install conveyor-raft with the `tls` extra"
        ) from error
    credentials = operator_credentials(tls)
    try:
        node_id = await credentials.identify(address)
    except OSError as error:
        raise Unreachable(f"cannot connect to {address} over TLS: {error}") from error
    channel: grpc.aio.Channel = credentials.channel(address, node_id, _OPTIONS)
    return channel
