"""An error crosses an RPC with its type and its retry guidance intact."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest

from conveyor_raft import errors
from conveyor_raft.errors import (
    CommandRejected,
    NotLeader,
    RaftError,
    UnknownOutcome,
    Unreachable,
)
from conveyor_raft.transport.rpc_errors import STATUSES, raised, refuse
from conveyor_raft.wire import admin_pb2, admin_pb2_grpc

# These errors never end a call, because they concern a node that is not running.
LOCAL = {
    *("RaftError", "FormationError", "InvariantViolation", "ListenError", "NodeStopped"),
    *("ForkedProcess", "TlsError", "Unreachable"),
}
KINDS = [
    kind
    for _, kind in inspect.getmembers(errors, inspect.isclass)
    if issubclass(kind, RaftError) and kind.__name__ not in LOCAL
]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_every_error_of_a_call_has_a_status(kind: type[RaftError]) -> None:
    """No error of a call falls back to `INTERNAL`."""
    assert any(issubclass(kind, base) for base, _ in STATUSES)


@asynccontextmanager
async def failing(error: RaftError) -> AsyncIterator[tuple[Any, str]]:
    """Yield a stub for a real server that always responds with this error."""

    class Service(admin_pb2_grpc.RaftAdminServicer):
        async def GetStatus(self, request: Any, context: Any) -> Any:
            await refuse(context, error)

    server = grpc.aio.server()
    admin_pb2_grpc.add_RaftAdminServicer_to_server(Service(), server)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    try:
        async with grpc.aio.insecure_channel(address) as channel:
            yield admin_pb2_grpc.RaftAdminStub(channel), address
    finally:
        await server.stop(None)


async def crossed(error: RaftError) -> RaftError:
    async with failing(error) as (stub, address):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.GetStatus(admin_pb2.GetStatusRequest(), timeout=10)
        return raised(refused.value, address)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "error",
    [
        errors.BackupNotFound("no such"),
        errors.BackupDamaged("cut short"),
        errors.Busy("later"),
        errors.NotReady("not yet"),
        errors.NoQuorum("nobody"),
        errors.TransferFailed("it lags"),
        UnknownOutcome("the leader changed"),
        CommandRejected("code", "said no"),
        NotLeader(3, "h:1", None, 7),
        NotLeader(term=7),
    ],
    ids=lambda error: type(error).__name__,
)
async def test_an_error_arrives_as_it_left(error: RaftError) -> None:
    """An error keeps its class, its message and its attributes."""
    found = await crossed(error)
    assert type(found) is type(error)
    assert str(found) == str(error)
    assert found.retry_safe == error.retry_safe
    if isinstance(found, NotLeader) and isinstance(error, NotLeader):
        assert found.leader_id == error.leader_id
        assert found.leader_raft_address == error.leader_raft_address
        assert found.term == error.term
    if isinstance(found, CommandRejected):
        assert found.code == "code"


@pytest.mark.asyncio
async def test_silence_is_no_refusal() -> None:
    """A refused connection is `Unreachable`, but a change that times out has an unknown outcome."""
    async with grpc.aio.insecure_channel("127.0.0.1:1") as channel:
        stub = admin_pb2_grpc.RaftAdminStub(channel)
        with pytest.raises(grpc.aio.AioRpcError) as silent:
            await stub.GetStatus(admin_pb2.GetStatusRequest(), timeout=10)
        assert isinstance(raised(silent.value, "a:1"), Unreachable)
        assert isinstance(raised(silent.value, "a:1", changes=True), Unreachable)
        with pytest.raises(grpc.aio.AioRpcError) as late:
            await stub.GetStatus(admin_pb2.GetStatusRequest(), timeout=0.001, wait_for_ready=True)
        assert isinstance(raised(late.value, "a:1"), Unreachable)
        assert isinstance(raised(late.value, "a:1", changes=True), UnknownOutcome)
