"""The exceptions that operations raise.

This module imports nothing, so that the command line can catch these errors without loading gRPC.
"""


class OperationError(Exception):
    """Base class of all errors that an operation raises.

    Attributes:
        message: What went wrong.
        hint: What to do next, or an empty string. It may name a `conveyor` command or flag.
    """

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class RejectedError(OperationError):
    """The request is invalid or not permitted. Retrying it unchanged does not help."""


class MissingError(OperationError):
    """The pipeline, stage, checkpoint or other resource does not exist."""


class UnavailableError(OperationError):
    """A router, sidecar, service or store is unavailable. Retry later."""


class IndeterminateError(OperationError):
    """The operation may or may not have taken effect. Check the cluster before you retry."""


class ServerError(OperationError):
    """A router or sidecar failed unexpectedly. Its log has the details."""
