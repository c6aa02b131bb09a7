"""The immutable records that make up the routers' replicated state.

They describe services, sidecars, manifests, pipelines, the owners of stage instances and source
partitions, positions and consumer groups. Higher layers build views on them and never duplicate
them.

Records are replaced, never modified. Manifests are opaque here: canonical bytes with a digest,
validated before they were proposed. Times are log times in milliseconds since the Unix epoch.

A term is the fencing token of a stage instance or source partition. It is incremented whenever the
owner (the sidecar, its boot or the service) changes, and is never reused for the same object, even
one that was removed and created again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import lru_cache
from typing import Annotated, ClassVar

from pydantic import AfterValidator, ConfigDict, Field

BINARY = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")
"""Encodes bytes as base64 in JSON."""


@lru_cache(maxsize=64)
def _one_object(names: tuple[str, ...]) -> tuple[str, ...]:
    """Intern a tuple of names."""
    return names


ONE_OBJECT = AfterValidator(_one_object)
"""Interns partition lists.

The instances of a source usually list the same partitions, up to ten thousand. Interning stores
them once and makes comparing instances cheap.
"""


class ServiceType(StrEnum):
    """The four kinds of user services."""

    SOURCE = "Source"
    TRANSFORM = "Transform"
    SINK = "Sink"
    LOOKUP = "Lookup"
    Source = SOURCE
    Transform = TRANSFORM
    Sink = SINK
    Lookup = LOOKUP


class ServiceHealth(StrEnum):
    """The health of a service or sidecar, as last recorded by the leader."""

    HEALTHY = "Healthy"
    DEGRADED = "Degraded"
    UNHEALTHY = "Unhealthy"
    UNKNOWN = "Unknown"
    Healthy = HEALTHY
    Degraded = DEGRADED
    Unhealthy = UNHEALTHY
    Unknown = UNKNOWN


class PipelinePhase(StrEnum):
    """The lifecycle phase of a pipeline."""

    PENDING = "Pending"
    RUNNING = "Running"
    DRAINING = "Draining"
    STOPPED = "Stopped"
    COMPLETED = "Completed"
    FAILED = "Failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRecord:
    """One registered service. A user's process can provide several."""

    service_id: str
    service_name: str
    service_type: ServiceType
    endpoint: str
    """The address that its sidecar uses or, without a sidecar, that clients use."""
    sidecar_id: str = ""
    """Empty if the service registered itself and renews its own lease."""
    namespace: str = "default"
    version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    group_id: str = ""
    grpc_services: tuple[str, ...] = ()
    partitions: Annotated[tuple[str, ...], ONE_OBJECT] = ()
    """For sources, the names from `Describe`. Empty means one partition named "0"."""
    no_partitions: bool = False
    """For sources, whether there are currently no partitions, not even "0"."""
    stable_offsets: bool = False
    bounded: bool = False
    idempotent: bool = False
    accepts_tables: bool = False
    transactional: bool = False
    prepared_timeout_ms: int = 0
    """For sinks, when the destination aborts a prepared transaction. 0 means never."""
    database: str = ""
    """The database with a transactional service's deduplication records, from `Describe`."""
    origin: str = ""
    """For sources, the input that positions refer to, such as a topic. Empty if unknown."""
    hears_early: bool = False
    hears_of_end: bool = False
    """For sinks, whether they are notified of the end of input. A transform sets `bounded`."""
    needs_order: bool = False
    needs_partition_order: bool = False
    needs_stable_offsets: bool = False
    config_digest: str = ""
    """For connectors, the digest of the configuration that the service was built from."""
    problem: str = ""
    """For connectors, why the host rejected the configuration."""
    database_problem: str = ""
    """For connectors, why the service has not reached its database."""
    uses_local_paths: bool = False
    takes_ticks: bool = False
    push: bool = False
    """For sources, whether records are pushed to the sidecar instead of read from partitions."""
    concurrency_max: int = 0
    batch_records_max: int = 0
    batch_bytes_max: int = 0
    call_timeout_ms: int = 0
    described: bool = True
    """False if the process has no `ServiceInfo`, so that only a manifest describes it."""
    lease_ms: int = 30_000
    health: ServiceHealth = ServiceHealth.HEALTHY
    health_reason: str = ""
    registered_ms: int = 0
    last_heartbeat_ms: int = 0
    registered_revision: int = 0
    """The log index of the registration. Decisions about an older one do not apply."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectorRecord:
    """One type of connector that a host offers."""

    name: str
    kind: ServiceType
    problem: str = ""
    """Why the host cannot run it, such as a missing driver."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostRecord:
    """The connector host beside a sidecar."""

    connectors: tuple[ConnectorRecord, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class SidecarRecord:
    """One data-plane process and the services that it registered."""

    sidecar_id: str
    endpoint: str
    boot_id: str = ""
    worker_of: str = ""
    """The sidecar of which this is an additional process, or an empty string."""
    replaced_boots: tuple[str, ...] = ()
    pod_name: str = ""
    namespace: str = "default"
    labels: Mapping[str, str] = field(default_factory=dict)
    version: str = ""
    service_ids: tuple[str, ...] = ()
    host: HostRecord | None = None
    lease_ms: int = 15_000
    health: ServiceHealth = ServiceHealth.HEALTHY
    health_reason: str = ""
    draining: bool = False
    registered_ms: int = 0
    last_heartbeat_ms: int = 0
    registered_revision: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LocationRecord:
    """The sidecar that holds a service endpoint. The first registration wins."""

    location: str
    sidecar_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ManifestRecord:
    """One applied Source, Transform, Sink, Lookup or Namespace manifest."""

    kind: str
    namespace: str
    name: str
    version: int
    document: bytes
    digest: str
    updated_ms: int = 0
    revision: int = 0

    __pydantic_config__: ClassVar[ConfigDict] = BINARY


class CanaryPhase(StrEnum):
    """Whether a canary is still on trial, or its verdict."""

    RUNNING = "running"
    PROMOTED = "promoted"
    ROLLED_BACK = "rolled-back"


@dataclass(frozen=True, slots=True, kw_only=True)
class CanaryRecord:
    """The trial of a service version against the stable one. `started_ms` identifies it."""

    stable: Annotated[str, Field(max_length=256)]
    version: Annotated[str, Field(max_length=256)]
    started_ms: int
    phase: CanaryPhase = CanaryPhase.RUNNING
    reason: Annotated[str, Field(max_length=1_024)] = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineRecord:
    """One applied pipeline and its phase."""

    pipeline_id: str
    version: int
    manifest: bytes
    digest: str
    enabled: bool = True
    deleting: bool = False
    phase: PipelinePhase = PipelinePhase.PENDING
    reason: str = ""
    phase_since_ms: int = 0
    databases: Mapping[str, str] = field(default_factory=dict)
    """For each stage, the database that all its instances must use."""
    storage_ids: Mapping[str, str] = field(default_factory=dict)
    """By stage ID, current or previous: the name its data is stored under, if not that ID."""
    table_stages: tuple[str, ...] = ()
    """The stages whose services accepted tables when they last had any."""
    hosts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each connector stage, the sidecars whose hosts run its service."""
    origins: Mapping[str, str] = field(default_factory=dict)
    """For each source stage, the input that its positions belong to."""
    canaries: Mapping[str, CanaryRecord] = field(default_factory=dict)
    """For each stage with a canary, its trial."""
    created_ms: int = 0
    updated_ms: int = 0
    revision: int = 0

    __pydantic_config__: ClassVar[ConfigDict] = BINARY


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceAssignment:
    """One instance of a stage and its owner."""

    pipeline_id: str
    stage: str
    index: int
    sidecar_id: str
    boot_id: str
    service_id: str
    endpoint: str
    """The service's address, as the sidecar reaches it."""
    term: int
    revision: int = 0


StageAssignment = InstanceAssignment
"""An alias of `InstanceAssignment`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionOwner:
    """One source partition and its owner.

    `number` is the partition's index in the append-only list of its stage, which consumer groups
    use. An unowned partition keeps its last term, so that its last owner's final commits still
    count. The next owner gets the next term.

    When a partition is revoked, its owner stops reading and drains its in-flight records. The
    partition is then reassigned.
    """

    pipeline_id: str
    stage: str
    partition: str
    number: int
    bounded: bool
    term: int
    index: int = 0
    sidecar_id: str = ""
    boot_id: str = ""
    service_id: str = ""
    revoked_ms: int | None = None
    """When the partition was revoked, or None if it was not."""
    replay_term: int = 0
    """The term that the latest seek started, or 0 if there was none."""
    revision: int = 0

    @property
    def owned(self) -> bool:
        """Whether the partition has an owner."""
        return bool(self.sidecar_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class PositionRecord:
    """The committed position of one source partition.

    All records before `ordinal` are acknowledged. `position` is the source's own opaque value.
    """

    pipeline_id: str
    stage: str
    partition: str
    term: int
    ordinal: int
    position: bytes | None
    finished: bool = False
    committed_ms: int = 0
    cuts: tuple[tuple[int, int], ...] = ()
    """The first and end offset of each multi-row table from `ordinal` on, in order."""
    cut_horizon: int = 0
    """Every other row below this offset is a table of its own. 0 if there is no cut plan."""

    __pydantic_config__: ClassVar[ConfigDict] = BINARY


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupMemberRecord:
    """One member of a consumer group and its assigned partitions."""

    member_id: str
    service_name: str
    topics: tuple[str, ...] = ()
    partitions: tuple[int, ...] = ()
    joined_ms: int = 0
    lease_ms: int = 0
    """Set for a cooperative member, which keeps each partition until it releases it or leaves."""
    revoke_timeout_ms: int = 0
    revoking: tuple[int, ...] = ()
    """Those of `partitions` that the member must release."""
    changed_in: int = 0
    """The generation in which a cooperative member's assignment last changed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRecord:
    """One consumer group. `partition_names` is append-only and indexed by partition number."""

    group_id: str
    generation: int
    members: tuple[GroupMemberRecord, ...] = ()
    partition_names: tuple[str, ...] = ()
    offsets: Mapping[int, int] = field(default_factory=dict)
    revision: int = 0
    namespace: str = ""
    """Empty for the default namespace."""

    @property
    def name(self) -> str:
        """The group's ID within its namespace."""
        return self.group_id.rpartition("~")[2]

    def is_current(self, member: GroupMemberRecord, generation: int) -> bool:
        """Return whether a member's assignment is still the one that it had in `generation`."""
        return (member.changed_in or self.generation) <= generation <= self.generation

    def member(self, member_id: str) -> GroupMemberRecord | None:
        """Return the member with this ID, or None."""
        return next((one for one in self.members if one.member_id == member_id), None)


class CheckpointKind(StrEnum):
    """The type of a checkpoint's value."""

    SOURCE_OFFSET = "source_offset"
    WATERMARK = "watermark"
    SERVICE = "service"


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointRecord:
    """The self-reported progress of a source partition or a service.

    `value` is the offset, the watermark in milliseconds, or the number of the service's checkpoint,
    whose contents are in `data`.
    """

    kind: CheckpointKind
    owner_id: str
    partition: str = ""
    value: int
    data: bytes = b""
    saved_ms: int = 0

    __pydantic_config__: ClassVar[ConfigDict] = BINARY


@dataclass(frozen=True, slots=True, kw_only=True)
class QuarantinedRecord:
    """A record that crashed the service of a stage, and is diverted on redelivery.

    `fingerprint` is a digest of the `size` bytes that it occupies in a frame.
    """

    pipeline_id: str
    stage: str
    fingerprint: str
    size: int
    reason: str = ""
    since_ms: int = 0
    revision: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinTokenRecord:
    """The public part of a token that authorizes a certificate request.

    `public_key` matches the private key that is derived from the token's secret.
    """

    __pydantic_config__: ClassVar[ConfigDict] = BINARY

    token_id: str
    public_key: bytes
    role: str
    namespace: str = ""
    uses_left: int
    expires_ms: int
    created_by: str = ""
    created_ms: int = 0
    used_for: tuple[str, ...] = ()
    """The keys that it was most recently used for. Repeating one of them costs no use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokedIdentity:
    """An identity whose earlier certificates are revoked."""

    identity: str
    """The path of the identity's URI."""
    issued_before_ms: int
    until_ms: int
    """The time by which all revoked certificates have expired."""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TermFloor:
    """The highest term of any removed object. New objects start above it."""

    term: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingPart:
    """A staged part of a batch, which has no effect until the last part arrives."""

    batch_id: str
    number: int
    data: bytes

    __pydantic_config__: ClassVar[ConfigDict] = BINARY


Record = (
    ServiceRecord
    | SidecarRecord
    | LocationRecord
    | ManifestRecord
    | PipelineRecord
    | InstanceAssignment
    | PartitionOwner
    | PositionRecord
    | GroupRecord
    | CheckpointRecord
    | QuarantinedRecord
    | TermFloor
    | WaitingPart
    | JoinTokenRecord
    | RevokedIdentity
)
