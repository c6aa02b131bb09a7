"""`BackupServiceImpl`: the gRPC service for backups of a running cluster.

A backup is transferred as its file, byte for byte, and is compressed only in transit. An upload is
kept only if it is complete and its digests match. Files are read and written in threads, one chunk
at a time. Errors are mapped to gRPC statuses by `transport.rpc_errors`.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc

from conveyor_raft.backup.backups import Backups
from conveyor_raft.backup.compression import Inflating, compressed
from conveyor_raft.backup.messages import encode_info, encode_listed, encode_state
from conveyor_raft.backup.node_protocol import BackupNode
from conveyor_raft.errors import BackupDamaged, Busy, RaftError
from conveyor_raft.events import RaftEvent
from conveyor_raft.observability.audit_log import audited
from conveyor_raft.transport.grpc import Check
from conveyor_raft.transport.rpc_errors import refuse, refuse_caller
from conveyor_raft.wire import backup_pb2 as pb
from conveyor_raft.wire import backup_pb2_grpc

_PIECE_BYTES = 256 * 1024
_UPLOADS_MAX = 2
_FILE_BYTES_MAX = 1 << 40
_HEAR_OUT_SECONDS = 1.0

_Context = grpc.aio.ServicerContext[Any, Any]


def everybody(context: _Context) -> None:
    """Allow every caller that can reach the port."""


class BackupServiceImpl(backup_pb2_grpc.BackupServiceServicer):
    """The gRPC service that creates, transfers and restores the backups of one node.

    A node with a `data_dir` or `backup_dir` serves it on its Raft port automatically. You can also
    add it to any other `grpc.aio` server:

    ```python
    add_BackupServiceServicer_to_server(BackupServiceImpl(node, directory), server)
    ```

    Args:
        node: The `RaftNode` to back up.
        directory: The backup directory. Defaults to `RaftConfig.backup_dir`, or else to `backups`
            in the data directory.
        check: Authorizes each call. It returns the caller's name for the audit log, or raises
            `ValueError` to reject the call. By default, every caller is allowed.
    """

    def __init__(
        self,
        node: BackupNode,
        directory: Path | None = None,
        *,
        check: Check = everybody,
    ) -> None:
        self.backups = Backups(node, directory)
        self._check = check
        self._uploads = 0
        self._names = itertools.count()

    async def CreateSnapshot(  # noqa: N802
        self, request: pb.CreateSnapshotRequest, context: _Context
    ) -> pb.CreateSnapshotResponse:
        """Take a backup on this node, after catching up with the leader."""
        who = await self._admit(context)
        try:
            with audited(who, context, "CreateSnapshot", "take", "a backup"):
                backup = await self.backups.create(
                    request.description, allow_stale=request.allow_stale
                )
        except RaftError as error:
            await refuse(context, error)
        return pb.CreateSnapshotResponse(snapshot=encode_info(backup.header, backup.size))

    async def StreamSnapshot(  # noqa: N802
        self, request: pb.StreamSnapshotRequest, context: _Context
    ) -> AsyncIterator[pb.StreamSnapshotResponse]:
        """Stream a backup file to the client."""
        who = await self._admit(context)
        try:
            with audited(who, context, "StreamSnapshot", "fetch", _named(request.snapshot_id)):
                backup = await self.backups.get(request.snapshot_id)
                info = encode_info(backup.header, backup.size)
                yield pb.StreamSnapshotResponse(snapshot=info)
                plain = request.compression <= pb.COMPRESSION_NONE
                offset = request.offset if plain else 0
                pieces = compressed(_file_pieces(backup.path, offset), request.compression)
                while (data := await asyncio.to_thread(next, pieces, None)) is not None:
                    await self._admit(context)  # Access can be revoked during a long stream.
                    yield pb.StreamSnapshotResponse(data=data)
        except RaftError as error:
            await refuse(context, error)
        except OSError as error:
            await refuse(context, BackupDamaged(f"the backup cannot be read: {error}"))

    async def UploadSnapshot(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.UploadSnapshotRequest], context: _Context
    ) -> pb.UploadSnapshotResponse:
        """Receive a backup file, and keep it only if it arrives intact."""
        requests = aiter(request_iterator)
        try:
            who = self._check(context)
        except ValueError as error:
            await _hear_out(requests)
            await refuse_caller(context, error)
        first = await anext(requests, pb.UploadSnapshotRequest())
        try:
            if not first.HasField("header") or not 0 < first.header.file_size < _FILE_BYTES_MAX:
                raise BackupDamaged("the upload does not start with a header that gives its size")
            if self._uploads >= _UPLOADS_MAX:
                raise Busy(
                    f"{_UPLOADS_MAX} uploads are already in progress on this node; retry later"
                )
            self._uploads += 1
            try:
                what = f"a backup of {first.header.file_size} bytes"
                with audited(who, context, "UploadSnapshot", "upload", what):
                    info = await self._take(first.header, requests, context)
            finally:
                self._uploads -= 1
        except RaftError as error:
            await _hear_out(requests)
            await refuse(context, error)
        return pb.UploadSnapshotResponse(snapshot=info)

    async def RestoreSnapshot(  # noqa: N802
        self, request: pb.RestoreSnapshotRequest, context: _Context
    ) -> pb.RestoreSnapshotResponse:
        """Restore the cluster from a backup stored on this node."""
        who = await self._admit(context)
        verb = "validate" if request.validate_only else "restore"
        try:
            with audited(who, context, "RestoreSnapshot", verb, _named(request.snapshot_id)):
                restored = await self.backups.restore(
                    request.snapshot_id, validate_only=request.validate_only
                )
        except RaftError as error:
            await refuse(context, error)
        return pb.RestoreSnapshotResponse(
            snapshot=encode_info(restored.backup.header, restored.backup.size),
            validated_only=request.validate_only,
            generation=restored.generation,
            index=restored.index,
            warnings=restored.warnings,
        )

    async def ListSnapshots(  # noqa: N802
        self, request: pb.ListSnapshotsRequest, context: _Context
    ) -> pb.ListSnapshotsResponse:
        """List the backups stored on this node."""
        await self._admit(context)
        listed = await self.backups.list()
        return pb.ListSnapshotsResponse(snapshots=map(encode_listed, listed))

    async def DeleteSnapshot(  # noqa: N802
        self, request: pb.DeleteSnapshotRequest, context: _Context
    ) -> pb.DeleteSnapshotResponse:
        """Delete a backup from this node."""
        who = await self._admit(context)
        try:
            with audited(who, context, "DeleteSnapshot", "delete", _named(request.snapshot_id)):
                await self.backups.delete(request.snapshot_id)
        except RaftError as error:
            await refuse(context, error)
        return pb.DeleteSnapshotResponse()

    async def GetStateMetadata(  # noqa: N802
        self, request: pb.GetStateMetadataRequest, context: _Context
    ) -> pb.GetStateMetadataResponse:
        """Return the metadata that a backup taken now would have."""
        await self._admit(context)
        return pb.GetStateMetadataResponse(state=encode_state(self.backups.state()))

    async def _admit(self, context: _Context) -> str | None:
        try:
            return self._check(context)
        except ValueError as error:
            await refuse_caller(context, error)

    async def _take(
        self,
        header: pb.UploadSnapshotHeader,
        requests: AsyncIterator[pb.UploadSnapshotRequest],
        context: _Context,
    ) -> pb.SnapshotInfo:
        """Store the uploaded file, or discard it if the upload fails."""
        inflating = Inflating(header.compression)
        name = str(next(self._names))
        upload = await asyncio.to_thread(self.backups.store.spool, header.file_size, name)

        def append(data: bytes) -> None:
            for piece in inflating.feed(data):
                upload.append(piece)

        try:
            async for request in requests:
                await self._admit(context)
                await asyncio.to_thread(append, request.data)
            backup = await asyncio.to_thread(upload.finish)
        finally:
            await asyncio.shield(asyncio.to_thread(upload.close))
        self.backups.node.events.tell(RaftEvent.BACKUP_UPLOADED, backup=backup.header.backup_id)
        return encode_info(backup.header, backup.size)


async def _hear_out(requests: AsyncIterator[Any]) -> None:
    """Briefly drain a request stream before the call is rejected.

    If a rejection arrives while a Python gRPC client is writing, the client reports "Internal error
    from Core" instead of the reason.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(_HEAR_OUT_SECONDS):
            async for _ in requests:
                pass


def _named(snapshot_id: str) -> str:
    return f"backup {snapshot_id!r}"


def _file_pieces(path: Path, offset: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        file.seek(offset)
        while piece := file.read(_PIECE_BYTES):
            yield piece
