"""`BackupServiceImpl`: backups of a running cluster, over gRPC.

What for: an operator takes a backup from any member, keeps it elsewhere, and brings it back. The
raft port of a node with a `data_dir` serves this by itself; any other `grpc.aio` server can, too:

    add_BackupServiceServicer_to_server(BackupServiceImpl(node, directory), server)

Rules kept: a backup travels as its file, byte for byte, compressed only on the way; what arrives
counts when it is whole and every digest is right, and is gone otherwise; files are read and written
in threads, a piece at a time; every refusal is one of `errors`, by the table of `rpc_errors`.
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
    """Let everybody who can reach the port call."""


class BackupServiceImpl(backup_pb2_grpc.BackupServiceServicer):
    """Serves the backups of one node; `check` says who may call."""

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
        """Take a backup of this node, as new as the leader is."""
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
        """Send the file of a backup."""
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
                    await self._admit(context)  # a long stream does not outlive its caller's access
                    yield pb.StreamSnapshotResponse(data=data)
        except RaftError as error:
            await refuse(context, error)
        except OSError as error:
            await refuse(context, BackupDamaged(f"the backup cannot be read: {error}"))

    async def UploadSnapshot(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.UploadSnapshotRequest], context: _Context
    ) -> pb.UploadSnapshotResponse:
        """Take the file of a backup; it counts when it has arrived whole."""
        requests = aiter(request_iterator)
        try:
            who = self._check(context)
        except ValueError as error:
            await _hear_out(requests)
            await refuse_caller(context, error)
        first = await anext(requests, pb.UploadSnapshotRequest())
        try:
            if not first.HasField("header") or not 0 < first.header.file_size < _FILE_BYTES_MAX:
                raise BackupDamaged("the upload does not begin with a header that says its size")
            if self._uploads >= _UPLOADS_MAX:
                raise Busy(f"{_UPLOADS_MAX} uploads are under way here; try again")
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
        """Make a backup of this node's directory the state of the cluster."""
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
        """List what this node keeps."""
        await self._admit(context)
        listed = await self.backups.list()
        return pb.ListSnapshotsResponse(snapshots=map(encode_listed, listed))

    async def DeleteSnapshot(  # noqa: N802
        self, request: pb.DeleteSnapshotRequest, context: _Context
    ) -> pb.DeleteSnapshotResponse:
        """Delete a backup of this node."""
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
        """Say what a backup taken now would stand for."""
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
        """Keep what arrives, or nothing."""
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
    """Let a sender come to his end before he is refused, if that is soon.

    gRPC's clients in Python say "Internal error from Core", and not why they were refused, when
    that meets them while they write.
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
