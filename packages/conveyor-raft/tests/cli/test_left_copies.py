"""A failure to delete the server's copy of a backup does not change a command's result."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from conveyor_raft import BackupServiceImpl, KeyValueCommand, KeyValueStateMachine, RaftNode
from conveyor_raft.backup.backups import Backups
from conveyor_raft.errors import BackupFailed
from conveyor_raft.runtime.admin_service import AdminService
from conveyor_raft.testing.cluster import memory_cluster
from conveyor_raft.transport.rpc_errors import refuse
from conveyor_raft.wire import admin_pb2_grpc, backup_pb2_grpc
from conveyor_raft.wire import backup_pb2 as pb

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put
Call = Callable[..., Awaitable[tuple[int, str, str]]]


class Keeping(BackupServiceImpl):
    """A backup service that cannot delete, and can lose its response to a restore."""

    loses_answers = False

    async def DeleteSnapshot(self, request: Any, context: Any) -> Any:
        """Fail as a read-only disk would."""
        await refuse(context, BackupFailed("the disk is read-only"))

    async def RestoreSnapshot(self, request: Any, context: Any) -> pb.RestoreSnapshotResponse:
        """Restore, then fail the call if `loses_answers` is set."""
        answer = await super().RestoreSnapshot(request, context)
        if self.loses_answers and not request.validate_only:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "Connection reset by peer")
        return answer


@asynccontextmanager
async def served(folder: Path) -> AsyncIterator[tuple[RaftNode[Any, Any, Any], Keeping, Call]]:
    """Yield a node that cannot delete backups, its service and a command runner."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        server = grpc.aio.server()
        service = Keeping(node, folder / "kept")
        admin_pb2_grpc.add_RaftAdminServicer_to_server(AdminService(node), server)
        backup_pb2_grpc.add_BackupServiceServicer_to_server(service, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()

        async def call(name: str, *words: object) -> tuple[int, str, str]:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "conveyor_raft.cli.main", name),
                *("-e", f"127.0.0.1:{port}", *map(str, words)),
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
            out, err = await process.communicate()
            return process.returncode or 0, out.decode(), err.decode()

        try:
            yield node, service, call
        finally:
            await server.stop(None)


@pytest.mark.long
@pytest.mark.processes
async def test_a_restoration_is_told_as_it_ended(tmp_path: Path) -> None:
    """A restore exits with 0, or 5 if its outcome is unknown, and mentions the leftover copy."""
    async with served(tmp_path) as (node, service, call):
        await node.propose(put("a", b"1"))
        backup = await Backups(node, tmp_path / "safe").create()
        await node.propose(put("a", b"2"))
        code, out, err = await call("restore", "--yes", backup.path)
        assert (code, "generation 2 began" in out) == (0, True), err
        assert "note: the copy" in err
        assert "the disk is read-only" in err
        assert dict(await node.state()) == {"a": b"1"}

        service.loses_answers = True
        code, out, err = await call("restore", "--yes", backup.path)
        assert (code, out) == (5, ""), err
        assert "the outcome is unknown" in err
        assert "note: the copy" in err
        assert "nothing was changed" not in err
        assert node.generation == 3


@pytest.mark.long
@pytest.mark.processes
async def test_a_backup_that_arrived_is_taken(tmp_path: Path) -> None:
    """A downloaded backup is a success even if the server's copy cannot be deleted."""
    async with served(tmp_path) as (node, _, call):
        await node.propose(put("a", b"1"))
        code, out, err = await call("backup", tmp_path / "monday.backup")
        assert (code, "monday.backup" in out) == (0, True), err
        assert "note: the copy" in err
