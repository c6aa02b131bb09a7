"""Errors for malformed frames, messages and streams, and the error codes of calls."""

from __future__ import annotations

ERROR_CODE = "conveyor-error-code"
"""The gRPC trailer that gives the cause of a status, if the status code has several causes."""
UNKNOWN_SERVICE = "unknown-service"
"""The error code of `UNIMPLEMENTED` from a process that has no service with the call's name."""


class MalformedFrame(ValueError):  # noqa: N818 - named for the data
    """The bytes are not a valid frame: a column or the body has the wrong size.

    None of the frame was used. The sender is faulty or is not Conveyor, so drop the connection and
    do not retry the same bytes.
    """


class MalformedMessage(ValueError):  # noqa: N818 - named for the data
    """A service's response is not the expected protobuf message, or has an invalid record.

    The error names the message type. Treat it as a failure of the whole call.
    """


class MalformedStream(ValueError):  # noqa: N818 - named for the data
    """A connection has the wrong preamble, or announces a message that is too long.

    The connection is unusable. Senders retain unacknowledged records, so it is safe to reconnect.
    """


class StreamRefused(Exception):  # noqa: N818 - the peer's response
    """The peer has rejected the connection. The message is its reason.

    The peer is reachable and supports the stream transport, so an immediate retry will not help.
    Use another transport.
    """
