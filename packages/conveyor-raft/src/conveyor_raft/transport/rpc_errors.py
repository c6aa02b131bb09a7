"""Maps exceptions to gRPC statuses and back.

A remote caller gets the same exception as an application that embeds the node. The status code is
for proxies and people. The exception's class travels as `raft-error` in the trailing metadata,
along with the leader if there is one.

An exception that is missing from the table is a bug and maps to `INTERNAL`. An error without this
metadata did not come from a Raft node and becomes `Unreachable`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NoReturn

import grpc

from conveyor_raft import errors
from conveyor_raft.errors import (
    BackupDamaged,
    BackupError,
    BackupFailed,
    BackupNotFound,
    CommandRejected,
    NotLeader,
    RaftError,
    ReadError,
    RejectedError,
    StorageError,
    TransferFailed,
    UnknownOutcome,
    Unreachable,
)

_ERROR, _LEADER_ID, _LEADER_ADDRESS = "raft-error", "raft-leader-id", "raft-leader-address"
_CODE, _TERM = "raft-code", "raft-term"

STATUSES: Sequence[tuple[type[RaftError], grpc.StatusCode]] = (
    (BackupNotFound, grpc.StatusCode.NOT_FOUND),
    (BackupDamaged, grpc.StatusCode.DATA_LOSS),
    (BackupFailed, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (BackupError, grpc.StatusCode.FAILED_PRECONDITION),
    (CommandRejected, grpc.StatusCode.FAILED_PRECONDITION),
    (NotLeader, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.InvalidChange, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.PayloadTooLarge, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (RejectedError, grpc.StatusCode.UNAVAILABLE),
    (ReadError, grpc.StatusCode.UNAVAILABLE),
    (TransferFailed, grpc.StatusCode.ABORTED),
    (UnknownOutcome, grpc.StatusCode.UNKNOWN),
    (StorageError, grpc.StatusCode.RESOURCE_EXHAUSTED),
)
"""The first matching entry applies."""


class NotANodeError(ValueError):
    """The caller is authenticated but is not a node of the cluster."""


async def refuse_caller(context: grpc.aio.ServicerContext[Any, Any], error: ValueError) -> NoReturn:
    """Abort a call from a client that is unauthenticated or is not a node."""
    denied = isinstance(error, NotANodeError)
    code = grpc.StatusCode.PERMISSION_DENIED if denied else grpc.StatusCode.UNAUTHENTICATED
    await context.abort(code, str(error))


async def refuse(context: grpc.aio.ServicerContext[Any, Any], error: RaftError) -> NoReturn:
    """Abort a call with the status and metadata of an exception."""
    code = next((code for kind, code in STATUSES if isinstance(error, kind)), None)
    metadata = [(_ERROR, type(error).__name__)]
    if isinstance(error, NotLeader):
        metadata.append((_TERM, str(error.term)))
        if error.leader_id is not None:
            metadata.append((_LEADER_ID, str(error.leader_id)))
            metadata.append((_LEADER_ADDRESS, error.leader_raft_address or ""))
    if isinstance(error, CommandRejected):
        metadata.append((_CODE, error.code))
    said = error.reason if isinstance(error, UnknownOutcome | TransferFailed) else str(error)
    await context.abort(code or grpc.StatusCode.INTERNAL, said, tuple(metadata))


def raised(error: grpc.aio.AioRpcError, address: str, *, changes: bool = False) -> RaftError:
    """Convert a failed call to the exception that the remote node raised.

    `changes` says that the call may have taken effect even if its response was lost.
    """
    said = error.details() or error.code().name
    found = {str(key): str(value) for key, value in error.trailing_metadata() or ()}
    name = found.get(_ERROR)
    kind = getattr(errors, name, None) if name is not None else None
    if not (isinstance(kind, type) and issubclass(kind, RaftError)):
        reason = f"no response from {address}: {_last_reason(error, said)}"
        never_there = "failed to connect" in said.lower()
        return UnknownOutcome(reason) if changes and not never_there else Unreachable(reason)
    if issubclass(kind, NotLeader):
        leader_id, term = found.get(_LEADER_ID), int(found.get(_TERM, "0"))
        if leader_id is None:
            return kind(term=term)
        return kind(int(leader_id), found.get(_LEADER_ADDRESS) or None, None, term)
    if kind is CommandRejected:
        return CommandRejected(found.get(_CODE, ""), said)
    try:
        return kind(said)
    except TypeError:  # Its constructor needs arguments that were not transmitted.
        return RejectedError(said) if issubclass(kind, RejectedError) else RaftError(said)


def _last_reason(error: grpc.aio.AioRpcError, said: str) -> str:
    """Return the last of gRPC's nested reasons, which is the most useful."""
    if error.code() is grpc.StatusCode.UNAVAILABLE:
        said = said.rpartition(": ")[2]
    return f"{said} ({error.code().name})"
