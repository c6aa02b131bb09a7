"""Exceptions of the process around the engine.

The engine reports what happens to records as events. These exceptions cover the process itself: its
data directory, ports, settings and disk. `exit_code` is the exit status if the error terminates the
process.
"""

from __future__ import annotations


class SidecarError(Exception):
    """Base class of the sidecar's exceptions."""

    exit_code = 1


class DataDirectoryError(SidecarError):
    """The data directory is locked by another sidecar, not writable, or corrupt."""

    exit_code = 4


class LocalTokenError(SidecarError):
    """`CONVEYOR_LOCAL_TOKEN` does not yield a valid token."""

    exit_code = 2


class BindError(SidecarError):
    """An address cannot be bound, or must not be bound without a certificate."""

    exit_code = 3


class DeadLetterError(SidecarError):
    """Dead letters could not be stored; the records stay unacknowledged and are retried."""


class DeadLettersFullError(DeadLetterError):
    """A pipeline's dead letters are at their size limit, and none has expired."""


class SpoolError(SidecarError):
    """A spilled frame is unreadable; the process exits and its records are redelivered."""


class ClusterRollbackError(SidecarError):
    """The routers' state was rolled back; the sidecar must restart to match it."""


class ProbeError(SidecarError):
    """A port accepts connections but is not a Conveyor service."""


class ProbeBusyError(ProbeError):
    """A port accepts connections, but its process is too busy to respond to a probe."""


class ProbeRejectedError(ProbeError):
    """A port rejected a probe because the local token is missing or wrong."""


class ProtocolError(SidecarError):
    """A peer or a service violated its protocol."""
