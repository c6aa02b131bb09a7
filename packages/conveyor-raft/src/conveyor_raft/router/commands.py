"""The commands of the control plane: one class per command, and their log encoding.

The variants are class attributes of `RouterCommand`, as in `RouterCommand.RegisterService(...)`,
and are distinguished by `kind`. The log stores them as canonical JSON in a versioned envelope,
`{"command":{...},"version":1}` with sorted keys. Equal commands therefore have equal bytes on every
node, and in every release with that version.

Invariants:

* A command states a decision (an owner, an expiry, a generation) and never depends on when it is
  applied.
* Progress is monotonic. An older value is accepted, changes nothing and is reported, so a duplicate
  or late commit is harmless.
* Every list and string is bounded.
* Decoding an unknown command or a newer version raises `UnknownCommand`. That stops the node,
  instead of letting it skip what other nodes have applied. `levels` therefore lists the level of
  every command and field, and explains how to add one.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal

from pydantic import Field, ValidationError

from conveyor_raft.router import levels
from conveyor_raft.router.parts import (
    BATCH_MAX,
    CHECKPOINT_BYTES_MAX,
    MEMBERS_MAX,
    PART_BYTES_MAX,
    PARTITIONS_MAX,
    SERVICES_PER_SIDECAR_MAX,
    Count,
    Digest,
    Document,
    Endpoint,
    Expiry,
    Fingerprint,
    GroupKey,
    HostOffer,
    Id,
    Labels,
    LeaseMs,
    LeaseRenewal,
    MemberPartitions,
    Name,
    OfPipeline,
    OptionalId,
    Part,
    PartitionName,
    PartitionSeek,
    PartitionSlot,
    PoisonousRecord,
    PositionCommit,
    Reason,
    ServiceOffer,
    StageSlot,
    Text,
)
from conveyor_raft.router.records import CanaryRecord, PipelinePhase, ServiceHealth
from conveyor_raft.router.unreadable import UnknownCommand, why_unknown

VERSION: Literal[1] = 1
DocumentKind = Literal["Source", "Transform", "Sink", "Lookup", "Namespace"]


class RouterCommand(Part):
    """The base class of all router commands. The variants are its class attributes."""

    kind: str = ""
    """The discriminator of the variants."""
    # Declared only for type checkers, because pydantic would process them for every variant.
    if TYPE_CHECKING:
        envelope: ClassVar[type[Any]]
        """The model that wraps a command in the log."""

        RegisterService: ClassVar[type[RegisterService]]
        DeregisterService: ClassVar[type[DeregisterService]]
        UpdateServiceHealth: ClassVar[type[UpdateServiceHealth]]
        RegisterSidecar: ClassVar[type[RegisterSidecar]]
        DeregisterSidecar: ClassVar[type[DeregisterSidecar]]
        DrainSidecar: ClassVar[type[DrainSidecar]]
        UpdateSidecarHealth: ClassVar[type[UpdateSidecarHealth]]
        RenewLease: ClassVar[type[RenewLease]]
        UpdateSidecarHeartbeat: ClassVar[type[UpdateSidecarHeartbeat]]
        RenewLeases: ClassVar[type[RenewLeases]]
        ExpireServices: ClassVar[type[ExpireServices]]
        ExpireSidecars: ClassVar[type[ExpireSidecars]]
        PutManifest: ClassVar[type[PutManifest]]
        DeleteManifest: ClassVar[type[DeleteManifest]]
        CreatePipeline: ClassVar[type[CreatePipeline]]
        UpdatePipeline: ClassVar[type[UpdatePipeline]]
        DeletePipeline: ClassVar[type[DeletePipeline]]
        PurgePipeline: ClassVar[type[PurgePipeline]]
        EnablePipeline: ClassVar[type[EnablePipeline]]
        DisablePipeline: ClassVar[type[DisablePipeline]]
        SetPipelinePhase: ClassVar[type[SetPipelinePhase]]
        SetStageDatabases: ClassVar[type[SetStageDatabases]]
        SetStageHosts: ClassVar[type[SetStageHosts]]
        SetStageCanaries: ClassVar[type[SetStageCanaries]]
        SetStageOrigins: ClassVar[type[SetStageOrigins]]
        SetStageStorage: ClassVar[type[SetStageStorage]]
        AssignPipelineToSidecar: ClassVar[type[AssignPipeline]]
        RevokePipelineFromSidecar: ClassVar[type[RevokePipeline]]
        AssignPipeline: ClassVar[type[AssignPipeline]]
        RevokePipeline: ClassVar[type[RevokePipeline]]
        AssignSourcePartitions: ClassVar[type[AssignSourcePartitions]]
        RevokeSourcePartitions: ClassVar[type[RevokeSourcePartitions]]
        SeekPartitions: ClassVar[type[SeekPartitions]]
        QuarantineRecords: ClassVar[type[QuarantineRecords]]
        ReleaseRecords: ClassVar[type[ReleaseRecords]]
        CommitPositions: ClassVar[type[CommitPositions]]
        JoinGroup: ClassVar[type[JoinGroup]]
        LeaveGroup: ClassVar[type[LeaveGroup]]
        AssignPartitions: ClassVar[type[AssignPartitions]]
        CommitGroupOffset: ClassVar[type[CommitGroupOffset]]
        CommitGroupOffsets: ClassVar[type[CommitGroupOffsets]]
        ResetGroupOffsets: ClassVar[type[ResetGroupOffsets]]
        CommitSourceOffset: ClassVar[type[CommitSourceOffset]]
        AdvanceWatermark: ClassVar[type[AdvanceWatermark]]
        SaveServiceCheckpoint: ClassVar[type[SaveServiceCheckpoint]]
        CreateJoinToken: ClassVar[type[CreateJoinToken]]
        UseJoinToken: ClassVar[type[UseJoinToken]]
        DeleteJoinToken: ClassVar[type[DeleteJoinToken]]
        RevokeIdentity: ClassVar[type[RevokeIdentity]]
        Batch: ClassVar[type[Batch]]
        BatchPart: ClassVar[type[BatchPart]]
        Noop: ClassVar[type[Noop]]

    def encode(self) -> bytes:
        """Return the canonical encoding for the log."""
        command = self.model_dump(mode="json")
        for one in (command, *command.get("commands", ())):
            later = levels.later_fields(levels.COMMAND_FIELDS, one["kind"])
            levels.leave_out_unused(one, later)
        envelope = {"version": VERSION, "command": command}
        return json.dumps(
            envelope, sort_keys=True, separators=(",", ":"), ensure_ascii=False
        ).encode()

    @staticmethod
    def decode(data: bytes) -> RouterCommand:
        """Decode a command, or raise `UnknownCommand` if this release does not support it."""
        try:
            envelope = RouterCommand.envelope.model_validate_json(data)
        except ValidationError as error:
            raise UnknownCommand(why_unknown(data, VERSION, error)) from error
        command: RouterCommand = envelope.command
        return command


class Noop(RouterCommand):
    """Change nothing. Committing it proves that a quorum still follows the leader."""

    kind: Literal["noop"] = "noop"


class RegisterService(ServiceOffer, RouterCommand):
    """Register or re-register a service that has no sidecar."""

    kind: Literal["register_service"] = "register_service"
    lease_ms: LeaseMs = 30_000


class DeregisterService(RouterCommand):
    """Remove a service if it exists."""

    kind: Literal["deregister_service"] = "deregister_service"
    service_id: Id


class UpdateServiceHealth(RouterCommand):
    """Record a service's health. The reason says how it was determined."""

    kind: Literal["update_service_health"] = "update_service_health"
    service_id: Id
    health: ServiceHealth
    reason: Reason = ""


class RegisterSidecar(RouterCommand):
    """Atomically replace a sidecar's registration, including its services.

    With `worker_of`, this is an additional process of that sidecar and offers the same services.
    """

    kind: Literal["register_sidecar"] = "register_sidecar"
    sidecar_id: Id
    endpoint: Endpoint
    services: Annotated[tuple[ServiceOffer, ...], Field(max_length=SERVICES_PER_SIDECAR_MAX)] = ()
    boot_id: OptionalId = ""
    pod_name: Text = ""
    namespace: Name = "default"
    labels: Labels = Field(default_factory=dict)
    version: Text = ""
    lease_ms: LeaseMs = 15_000
    worker_of: OptionalId = ""
    host: HostOffer | None = None


class DeregisterSidecar(RouterCommand):
    """Remove a sidecar with its services and assignments. An older boot ID is rejected."""

    kind: Literal["deregister_sidecar"] = "deregister_sidecar"
    sidecar_id: Id
    boot_id: OptionalId = ""


class DrainSidecar(RouterCommand):
    """Stop assigning work to a sidecar, and move its work to others.

    Draining ends when the sidecar restarts, or with `draining=False`.
    """

    kind: Literal["drain_sidecar"] = "drain_sidecar"
    sidecar_id: Id
    draining: bool = True
    reason: Reason = ""


class UpdateSidecarHealth(RouterCommand):
    """Record a sidecar's health, which also applies to its services.

    With `registered_revision`, the command applies only to that registration.
    """

    kind: Literal["update_sidecar_health"] = "update_sidecar_health"
    sidecar_id: Id
    health: ServiceHealth
    reason: Reason = ""
    registered_revision: Count = 0


class RenewLease(RouterCommand):
    """Record a heartbeat from one service. `RenewLeases` records many."""

    kind: Literal["renew_lease"] = "renew_lease"
    service_id: Id


class UpdateSidecarHeartbeat(RouterCommand):
    """Record a heartbeat from one sidecar. `RenewLeases` records many."""

    kind: Literal["update_sidecar_heartbeat"] = "update_sidecar_heartbeat"
    sidecar_id: Id


class RenewLeases(RouterCommand):
    """Record many heartbeats. This needs no reaction, so it does not change the revision."""

    kind: Literal["renew_leases"] = "renew_leases"
    services: Annotated[tuple[LeaseRenewal, ...], Field(max_length=BATCH_MAX)] = ()
    sidecars: Annotated[tuple[LeaseRenewal, ...], Field(max_length=BATCH_MAX)] = ()


class ExpireServices(RouterCommand):
    """Remove services whose leases have expired, unless they have registered again."""

    kind: Literal["expire_services"] = "expire_services"
    services: Annotated[tuple[Expiry, ...], Field(max_length=BATCH_MAX)]


class ExpireSidecars(RouterCommand):
    """Remove sidecars whose leases have expired, with their services and assignments."""

    kind: Literal["expire_sidecars"] = "expire_sidecars"
    sidecars: Annotated[tuple[Expiry, ...], Field(max_length=BATCH_MAX)]


class PutManifest(RouterCommand):
    """Store a service or namespace manifest, unless its digest is unchanged."""

    kind: Literal["put_manifest"] = "put_manifest"
    document_kind: DocumentKind
    name: Name
    document: Document
    digest: Digest
    namespace: Name = "default"


class DeleteManifest(RouterCommand):
    """Remove a service or namespace manifest."""

    kind: Literal["delete_manifest"] = "delete_manifest"
    document_kind: DocumentKind
    name: Name
    namespace: Name = "default"


class CreatePipeline(OfPipeline, RouterCommand):
    """Create a pipeline. The command is rejected if the ID exists."""

    kind: Literal["create_pipeline"] = "create_pipeline"
    manifest: Document
    digest: Digest
    enabled: bool = True


class UpdatePipeline(OfPipeline, RouterCommand):
    """Replace a pipeline's manifest if it has `expected_version`. 0 matches any version."""

    kind: Literal["update_pipeline"] = "update_pipeline"
    manifest: Document
    digest: Digest
    enabled: bool = True
    expected_version: Count = 0


class DeletePipeline(OfPipeline, RouterCommand):
    """Mark a pipeline for deletion. It drains, and is purged once it has stopped."""

    kind: Literal["delete_pipeline"] = "delete_pipeline"


class PurgePipeline(OfPipeline, RouterCommand):
    """Remove a deleted pipeline that has stopped, with its positions."""

    kind: Literal["purge_pipeline"] = "purge_pipeline"


class EnablePipeline(OfPipeline, RouterCommand):
    """Enable a pipeline. A failed or completed one returns to `Pending`."""

    kind: Literal["enable_pipeline"] = "enable_pipeline"


class DisablePipeline(OfPipeline, RouterCommand):
    """Drain and stop a pipeline, keeping its positions."""

    kind: Literal["disable_pipeline"] = "disable_pipeline"


class SetPipelinePhase(OfPipeline, RouterCommand):
    """Record a pipeline's new phase and the reason for it."""

    kind: Literal["set_pipeline_phase"] = "set_pipeline_phase"
    phase: PipelinePhase
    reason: Reason = ""


class SetStageDatabases(OfPipeline, RouterCommand):
    """Record the database of each stage. Stages that are not listed have none."""

    kind: Literal["set_stage_databases"] = "set_stage_databases"
    databases: Annotated[dict[Name, Text], Field(max_length=BATCH_MAX)]


class SetStageHosts(OfPipeline, RouterCommand):
    """Record the sidecars that host each connector stage. Stages that are not listed have none."""

    kind: Literal["set_stage_hosts"] = "set_stage_hosts"
    hosts: Annotated[
        dict[Name, Annotated[tuple[Id, ...], Field(max_length=BATCH_MAX)]],
        Field(max_length=BATCH_MAX),
    ]


class SetStageOrigins(OfPipeline, RouterCommand):
    """Record the origins of some source stages. Stages that are not listed keep theirs."""

    kind: Literal["set_stage_origins"] = "set_stage_origins"
    origins: Annotated[dict[Name, Text], Field(max_length=BATCH_MAX)]


class SetStageCanaries(OfPipeline, RouterCommand):
    """Replace the trials of the pipeline's canaries."""

    kind: Literal["set_stage_canaries"] = "set_stage_canaries"
    expected_version: Count
    canaries: Annotated[dict[Name, CanaryRecord], Field(max_length=BATCH_MAX)]


class SetStageStorage(OfPipeline, RouterCommand):
    """Change the storage IDs of some stages, and move the records of renamed ones.

    All instances of the pipeline are removed, so that none keeps running under a previous name.
    """

    kind: Literal["set_stage_storage"] = "set_stage_storage"
    expected_version: Count
    storage_ids: Annotated[dict[Name, Text], Field(max_length=BATCH_MAX)]
    renames: Annotated[dict[Name, Name], Field(max_length=BATCH_MAX)] = Field(default_factory=dict)
    """The new ID of each renamed stage, by its previous ID."""


class AssignPipeline(OfPipeline, RouterCommand):
    """Assign stage instances to a sidecar. A change of owner increments the term."""

    kind: Literal["assign_pipeline"] = "assign_pipeline"
    sidecar_id: Id
    stages: Annotated[tuple[StageSlot, ...], Field(max_length=BATCH_MAX)]


class RevokePipeline(OfPipeline, RouterCommand):
    """Remove stage instances (all if None) and their partitions from a sidecar."""

    kind: Literal["revoke_pipeline"] = "revoke_pipeline"
    sidecar_id: Id
    stages: Annotated[tuple[StageSlot, ...], Field(max_length=BATCH_MAX)] | None = None


class AssignSourcePartitions(OfPipeline, RouterCommand):
    """Assign source partitions to instances of their stage, numbering any new ones."""

    kind: Literal["assign_source_partitions"] = "assign_source_partitions"
    stage: Name
    partitions: Annotated[tuple[PartitionSlot, ...], Field(max_length=PARTITIONS_MAX)]


class RevokeSourcePartitions(OfPipeline, RouterCommand):
    """Ask the owners of source partitions to stop reading and drain their records.

    If a partition is then assigned to the same instance, it keeps its term.
    """

    kind: Literal["revoke_source_partitions"] = "revoke_source_partitions"
    stage: Name
    partitions: Annotated[tuple[PartitionName, ...], Field(max_length=PARTITIONS_MAX)]


class SeekPartitions(OfPipeline, RouterCommand):
    """Set new positions for source partitions.

    The owners stay the same but get new terms, so that commits for earlier reads cannot move the
    new positions.
    """

    kind: Literal["seek_partitions"] = "seek_partitions"
    stage: Name
    partitions: Annotated[tuple[PartitionSeek, ...], Field(max_length=PARTITIONS_MAX)]


class QuarantineRecords(OfPipeline, RouterCommand):
    """Make every sidecar divert these poison records instead of calling the service."""

    kind: Literal["quarantine_records"] = "quarantine_records"
    records: Annotated[tuple[PoisonousRecord, ...], Field(max_length=BATCH_MAX)]


class ReleaseRecords(OfPipeline, RouterCommand):
    """Release records from quarantine, in every stage."""

    kind: Literal["release_records"] = "release_records"
    fingerprints: Annotated[tuple[Fingerprint, ...], Field(max_length=BATCH_MAX)]
    reason: Reason = ""


class CommitPositions(RouterCommand):
    """Record source positions. Each commit is fenced by its term and judged separately."""

    kind: Literal["commit_positions"] = "commit_positions"
    commits: Annotated[tuple[PositionCommit, ...], Field(max_length=BATCH_MAX)]


class JoinGroup(RouterCommand):
    """Add or update a member, append new partition names and increment the generation."""

    kind: Literal["join_group"] = "join_group"
    group_id: GroupKey
    member_id: Id
    service_name: Name
    topics: Annotated[tuple[PartitionName, ...], Field(max_length=256)] = ()
    partition_names: Annotated[tuple[PartitionName, ...], Field(max_length=PARTITIONS_MAX)] = ()
    lease_ms: Count = 0
    """Makes the member cooperative."""
    revoke_timeout_ms: Count = 0


class LeaveGroup(RouterCommand):
    """Remove a member and increment the generation."""

    kind: Literal["leave_group"] = "leave_group"
    group_id: GroupKey
    member_id: Id


class AssignPartitions(RouterCommand):
    """Record a group's partition assignment. It is rejected for any other generation."""

    kind: Literal["assign_partitions"] = "assign_partitions"
    group_id: GroupKey
    generation: Count
    assignments: Annotated[tuple[MemberPartitions, ...], Field(max_length=MEMBERS_MAX)]
    released_by: OptionalId = ""
    """The cooperative member that has released the partitions that were revoked from it."""


class CommitGroupOffset(RouterCommand):
    """Advance a group's offset in a partition, fenced by generation and owner."""

    kind: Literal["commit_group_offset"] = "commit_group_offset"
    group_id: Id
    member_id: Id
    generation: Count
    partition: Count
    offset: Count


class CommitGroupOffsets(RouterCommand):
    """Advance a group's offsets atomically, by partition name, fenced by generation and owner."""

    kind: Literal["commit_group_offsets"] = "commit_group_offsets"
    group_id: GroupKey
    member_id: Id
    generation: Count
    offsets: Annotated[dict[PartitionName, Count], Field(max_length=PARTITIONS_MAX)]


class ResetGroupOffsets(RouterCommand):
    """Set offsets of a group without members, or delete them with None, in a new generation."""

    kind: Literal["reset_group_offsets"] = "reset_group_offsets"
    group_id: GroupKey
    generation: Count
    offsets: Annotated[dict[PartitionName, Count | None], Field(max_length=PARTITIONS_MAX)]


class CommitSourceOffset(RouterCommand):
    """Advance the offset of a partition of a source that is not part of a pipeline."""

    kind: Literal["commit_source_offset"] = "commit_source_offset"
    source_id: Id
    partition: PartitionName
    offset: Count


class AdvanceWatermark(RouterCommand):
    """Advance the watermark of a partition."""

    kind: Literal["advance_watermark"] = "advance_watermark"
    source_id: Id
    partition: PartitionName
    watermark_ms: Count


class SaveServiceCheckpoint(RouterCommand):
    """Store a service's own checkpoint if its number is the highest. None deletes it."""

    kind: Literal["save_service_checkpoint"] = "save_service_checkpoint"
    service_id: Id
    checkpoint: Count
    data: Annotated[bytes, Field(max_length=CHECKPOINT_BYTES_MAX)] | None


class CreateJoinToken(RouterCommand):
    """Allow the holder of the private key for `public_key` to get certificates for a role."""

    kind: Literal["create_join_token"] = "create_join_token"
    token_id: Id
    public_key: Annotated[bytes, Field(min_length=1, max_length=256)]
    role: Name
    namespace: Name | Literal[""] = ""
    uses: Annotated[int, Field(ge=1, le=1_000_000)] = 1
    expires_ms: Count
    created_by: Text = ""


class UseJoinToken(RouterCommand):
    """Count one use of a join token, for the certificate of one key."""

    kind: Literal["use_join_token"] = "use_join_token"
    token_id: Id
    used_for: Digest


class DeleteJoinToken(RouterCommand):
    """Delete a join token, on expiry or on request."""

    kind: Literal["delete_join_token"] = "delete_join_token"
    token_id: Id
    reason: Reason = ""


class RevokeIdentity(RouterCommand):
    """Revoke all certificates issued to an identity so far."""

    kind: Literal["revoke_identity"] = "revoke_identity"
    identity: Text
    until_ms: Count
    reason: Reason = ""


SingleCommand = Annotated[
    RegisterService
    | DeregisterService
    | UpdateServiceHealth
    | RegisterSidecar
    | DeregisterSidecar
    | DrainSidecar
    | UpdateSidecarHealth
    | RenewLease
    | UpdateSidecarHeartbeat
    | RenewLeases
    | ExpireServices
    | ExpireSidecars
    | PutManifest
    | DeleteManifest
    | CreatePipeline
    | UpdatePipeline
    | DeletePipeline
    | PurgePipeline
    | EnablePipeline
    | DisablePipeline
    | SetPipelinePhase
    | SetStageDatabases
    | SetStageHosts
    | SetStageOrigins
    | SetStageCanaries
    | SetStageStorage
    | AssignPipeline
    | RevokePipeline
    | AssignSourcePartitions
    | RevokeSourcePartitions
    | SeekPartitions
    | QuarantineRecords
    | ReleaseRecords
    | CommitPositions
    | JoinGroup
    | LeaveGroup
    | AssignPartitions
    | CommitGroupOffset
    | CommitGroupOffsets
    | ResetGroupOffsets
    | CommitSourceOffset
    | AdvanceWatermark
    | SaveServiceCheckpoint
    | CreateJoinToken
    | UseJoinToken
    | DeleteJoinToken
    | RevokeIdentity
    | Noop,
    Field(discriminator="kind"),
]


class Batch(RouterCommand):
    """Commands that apply atomically: if one is rejected, all are. Batches do not nest."""

    kind: Literal["batch"] = "batch"
    commands: Annotated[tuple[SingleCommand, ...], Field(max_length=BATCH_MAX)]


class BatchPart(RouterCommand):
    """One part of a batch that is too large for one entry. The last part applies it.

    The concatenated `data` of all parts is the encoded batch, compressed with zlib.
    """

    kind: Literal["batch_part"] = "batch_part"
    batch_id: Id
    number: Count
    """Consecutive, starting at 0."""
    last: bool
    data: Annotated[bytes, Field(min_length=1, max_length=PART_BYTES_MAX)]


AnyCommand = Annotated[SingleCommand | Batch | BatchPart, Field(discriminator="kind")]


class Envelope(Part):
    """The versioned wrapper around a command in the log."""

    version: Literal[1] = VERSION
    command: AnyCommand


RouterCommand.envelope = Envelope
VARIANTS: tuple[type[RouterCommand], ...] = tuple(
    one for one in RouterCommand.__subclasses__() if "kind" in one.model_fields
)
"""All commands, in the order of their definition."""
for _variant in VARIANTS:
    setattr(RouterCommand, _variant.__name__, _variant)
RouterCommand.AssignPipelineToSidecar = AssignPipeline
RouterCommand.RevokePipelineFromSidecar = RevokePipeline
