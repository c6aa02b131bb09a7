"""Errors across a call: the one table from exceptions to gRPC statuses, and the way back.

What for: who asks a node from outside gets the same error, with the same next move, as who embeds
it. The status code is for proxies and people; the class travels as `raft-error` in the trailing
metadata, and the leader with it.

Rules kept: an error without a place in the table is a mistake in the library and ends as INTERNAL;
an answer without our metadata is nobody's of a raft node, and becomes `Unreachable`.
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
"""The first that fits counts."""


class NotANodeError(ValueError):
    """A caller has proved who he is, and is no node of the cluster."""


async def refuse_caller(context: grpc.aio.ServicerContext[Any, Any], error: ValueError) -> NoReturn:
    """End a call of somebody who is no node: he may not make it, or has not proved who he is."""
    denied = isinstance(error, NotANodeError)
    code = grpc.StatusCode.PERMISSION_DENIED if denied else grpc.StatusCode.UNAUTHENTICATED
    await context.abort(code, str(error))


async def refuse(context: grpc.aio.ServicerContext[Any, Any], error: RaftError) -> NoReturn:
    """End a call with an error."""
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
    """Return the error that a node at the address has ended a call with.

    `changes`: the call may have changed something before its answer was lost.
    """
    said = error.details() or error.code().name
    found = {str(key): str(value) for key, value in error.trailing_metadata() or ()}
    name = found.get(_ERROR)
    kind = getattr(errors, name, None) if name is not None else None
    if not (isinstance(kind, type) and issubclass(kind, RaftError)):
        reason = f"no answer from {address}: {_last_reason(error, said)}"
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
    except TypeError:  # Its arguments did not travel.
        return RejectedError(said) if issubclass(kind, RejectedError) else RaftError(said)


def _last_reason(error: grpc.aio.AioRpcError, said: str) -> str:
    """Return what a person looks for: gRPC nests its reasons, and the last one is it."""
    if error.code() is grpc.StatusCode.UNAVAILABLE:
        said = said.rpartition(": ")[2]
    return f"{said} ({error.code().name})"
