"""Maps the library's exceptions to exit codes and suggestions."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.cli.command_failure import CommandFailed, ExitCode
from conveyor_raft.errors import (
    BackupError,
    BackupNotFound,
    InvalidChange,
    Locked,
    Missing,
    NotLeader,
    RaftError,
    ReadError,
    RejectedError,
    StorageError,
    UnknownOutcome,
    Unreachable,
)

_RETRY = "nothing was changed; retry in a moment"

_MOVES: Sequence[tuple[type[RaftError], ExitCode, str]] = (
    (
        Unreachable,
        ExitCode.UNAVAILABLE,
        "check that a node is running there, or give other nodes with --endpoint; a cluster with "
        "mutual TLS needs --tls-cert, --tls-key and --tls-ca",
    ),
    (NotLeader, ExitCode.UNAVAILABLE, "run `conveyor-raft status` to find the leader"),
    (BackupNotFound, ExitCode.NOT_FOUND, "run `conveyor-raft backup --list` to list the backups"),
    (BackupError, ExitCode.REFUSED, ""),
    (Locked, ExitCode.UNAVAILABLE, "query the running node with `conveyor-raft status`"),
    (Missing, ExitCode.NOT_FOUND, "check the path"),
    (StorageError, ExitCode.REFUSED, ""),
    (InvalidChange, ExitCode.REFUSED, "run `conveyor-raft members` to see the voters"),
    (RejectedError, ExitCode.UNAVAILABLE, _RETRY),
    (ReadError, ExitCode.UNAVAILABLE, _RETRY),
    (
        UnknownOutcome,
        ExitCode.UNKNOWN,
        "check the result with `conveyor-raft status` (after a restore, the generation) before "
        "you retry",
    ),
)


def failure_of(error: RaftError) -> CommandFailed:
    """Convert a library exception to a command failure."""
    for kind, code, move in _MOVES:
        if isinstance(error, kind):
            return CommandFailed(str(error), code, move)
    return CommandFailed(str(error), ExitCode.REFUSED)
