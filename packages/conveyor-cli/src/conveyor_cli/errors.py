"""Map library errors to a failed command: a message, a hint and an exit code.

Exit codes are part of the interface, so that scripts need not parse messages. `conveyor --help`
lists them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from conveyor_operations.errors import (
    IndeterminateError,
    MissingError,
    OperationError,
    ServerError,
    UnavailableError,
)
from conveyor_raft.cli.command_failure import CommandFailed, ExitCode, shown

if TYPE_CHECKING:
    from conveyor_config import ConfigError
    from conveyor_grpc.errors import ControlError

__all__ = ["CommandFailed", "ExitCode", "failure_of", "shown"]

_EXIT_CODES = (
    (MissingError, ExitCode.NOT_FOUND),
    (UnavailableError, ExitCode.UNAVAILABLE),
    (IndeterminateError, ExitCode.UNKNOWN),
    (ServerError, ExitCode.INTERNAL),
)


def failure_of(error: OperationError | ControlError | ConfigError) -> CommandFailed:
    """Return the command failure for an error that a library raised."""
    if not isinstance(error, OperationError):
        # Imported late because it loads gRPC, which `--help` does not need.
        from conveyor_operations.translation import translate  # noqa: PLC0415

        error = translate(error)
    codes = (code for kind, code in _EXIT_CODES if isinstance(error, kind))
    return CommandFailed(error.message, next(codes, ExitCode.REFUSED), error.hint)
