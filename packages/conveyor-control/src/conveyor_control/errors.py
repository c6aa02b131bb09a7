"""The errors of conveyor-control.

A caller that writes to a store must know whether a failed write can still take effect. Each write
therefore has one of three outcomes: a result; `StoreUnavailable`, which changed nothing and can be
retried; or `UnknownOutcome`, after which only a read shows what happened.

`LeaseError`, `SnapshotError`, `DecisionError` and `CatalogManifestError` each have two subclasses,
available as attributes. `LeaseError.Io` means that the store failed, and has the store's error as
its cause. `LeaseError.Json` means that an object is unreadable because it is foreign, damaged, or
written by a newer release.
"""

# The names describe the outcome or the kind of failure, so many do not end in "Error".
# ruff: noqa: N818

from __future__ import annotations

from typing import ClassVar


class ClusterError(Exception):
    """Base class of the errors that conveyor-control raises."""

    retry_safe: ClassVar[bool] = False
    """Whether the call can be retried without the risk of taking effect twice."""


class StoreError(ClusterError):
    """A store operation failed."""


class StoreUnavailable(StoreError):
    """The store was unreachable or rejected the call. Nothing changed; retry later."""

    retry_safe: ClassVar[bool] = True


class NotTheLeader(StoreUnavailable):
    """This Raft node is not the leader. Nothing changed; retry on the leader.

    Attributes:
        leader_id: The leader's node ID.
        leader_address: The leader's client address, or an empty string if it has published none.
    """

    def __init__(self, message: str, leader_id: int, leader_address: str) -> None:
        super().__init__(message)
        self.leader_id = leader_id
        self.leader_address = leader_address


class UnknownOutcome(StoreError):
    """The write may have taken effect or may still do so. Read the object to find out."""


class Fenced(ClusterError):
    """A writer with a newer token has taken over. Nothing was written; stop leading."""

    def __init__(self, message: str = "", accepted: int = 0) -> None:
        """`accepted` is the newest token that the target has accepted, or 0 if unknown."""
        super().__init__(message)
        self.accepted = accepted


class LockTimeout(ClusterError, TimeoutError):
    """A lock was not acquired in time. The message names its holder or the store's error."""

    retry_safe: ClassVar[bool] = True


class LockLost(ClusterError):
    """A lock expired or was taken over while it was in use. Another process may hold it."""


class BarrierRefused(ClusterError):
    """A node rejected this barrier round. Abort the round; a new one may succeed."""


class UnreadableObject(ClusterError):
    """A stored object is foreign, damaged, or written by a newer release."""


class ClusterTlsError(ClusterError):
    """The node's TLS credentials are unusable. Nothing was installed or replaced."""


class ScanError(ClusterError):
    """A scan could not be completed. Any rows already read are an incomplete result."""


class LeaseError(ClusterError):
    """The leader lease could not be read or written. Do not act as the leader."""

    Io: ClassVar[type[LeaseError]]
    Json: ClassVar[type[LeaseError]]


class SnapshotError(ClusterError):
    """An assignment could not be read or written. Continue with the current one."""

    Io: ClassVar[type[SnapshotError]]
    Json: ClassVar[type[SnapshotError]]


class DecisionError(ClusterError):
    """The decision on an epoch is unknown. Neither commit nor abort; retry the call."""

    Io: ClassVar[type[DecisionError]]
    Json: ClassVar[type[DecisionError]]


class CatalogManifestError(ClusterError):
    """The catalog could not be read or written. Do not serve from an incomplete catalog."""

    Io: ClassVar[type[CatalogManifestError]]
    Json: ClassVar[type[CatalogManifestError]]


class _LeaseIo(LeaseError):
    """The store failed. The cause tells whether a write may have taken effect."""


class _LeaseJson(LeaseError):
    """An object is foreign, damaged, or written by a newer release."""


class _SnapshotIo(SnapshotError):
    """The store failed. The cause tells whether a write may have taken effect."""


class _SnapshotJson(SnapshotError):
    """An object is foreign, damaged, or written by a newer release."""


class _DecisionIo(DecisionError):
    """The store failed. The cause tells whether a write may have taken effect."""


class _DecisionJson(DecisionError):
    """An object is foreign, damaged, or written by a newer release."""


class _CatalogManifestIo(CatalogManifestError):
    """The store failed. The cause tells whether a write may have taken effect."""


class _CatalogManifestJson(CatalogManifestError):
    """An object is foreign, damaged, or written by a newer release."""


LeaseError.Io, LeaseError.Json = _LeaseIo, _LeaseJson
SnapshotError.Io, SnapshotError.Json = _SnapshotIo, _SnapshotJson
DecisionError.Io, DecisionError.Json = _DecisionIo, _DecisionJson
CatalogManifestError.Io, CatalogManifestError.Json = _CatalogManifestIo, _CatalogManifestJson
