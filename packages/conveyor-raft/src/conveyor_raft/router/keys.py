"""The tables of the routers' state and their key types."""

from __future__ import annotations

from enum import StrEnum

ManifestKey = tuple[str, str, str]
"""Kind, namespace, name."""
InstanceKey = tuple[str, str, int]
"""Pipeline, stage, index."""
PartitionKey = tuple[str, str, str]
"""Pipeline, stage, partition. The key of both its owner and its position."""
CheckpointKey = tuple[str, str, str]
"""Kind, owner, partition."""
QuarantineKey = tuple[str, str, str]
"""Pipeline, stage, fingerprint."""
Key = str | ManifestKey | InstanceKey


class Table(StrEnum):
    """The tables of the state. The values are the attribute names in `RouterState`."""

    SERVICES = "services"
    SIDECARS = "sidecars"
    LOCATIONS = "service_locations"
    MANIFESTS = "manifests"
    PIPELINES = "pipelines"
    INSTANCES = "instances"
    PARTITIONS = "partitions"
    POSITIONS = "positions"
    GROUPS = "groups"
    CHECKPOINTS = "checkpoint_records"
    QUARANTINE = "quarantine"
    FLOORS = "floors"
    WAITING_PARTS = "waiting_parts"
    JOIN_TOKENS = "join_tokens"
    REVOKED = "revoked"
