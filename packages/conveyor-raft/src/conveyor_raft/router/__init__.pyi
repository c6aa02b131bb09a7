"""The routers' state machine: registrations, pipelines, assignments and source positions."""

from .apply import apply_command
from .batch_parts import clearing_part, parts_of, pieces_of
from .checkpoints import Checkpoints
from .commands import (
    AnyCommand,
    RouterCommand,
    SingleCommand,
)
from .history import Change
from .keys import Table
from .machine import RouterStateMachine
from .needed_level import level_of
from .outcome import Moment, Outcome, Refusal, RefusalCode
from .parts import (
    Expiry,
    LeaseRenewal,
    MemberPartitions,
    PartitionSeek,
    PartitionSlot,
    PoisonousRecord,
    PositionCommit,
    ServiceOffer,
    StageSlot,
)
from .records import (
    CheckpointKind,
    CheckpointRecord,
    GroupMemberRecord,
    GroupRecord,
    InstanceAssignment,
    JoinTokenRecord,
    LocationRecord,
    ManifestRecord,
    PartitionOwner,
    PipelinePhase,
    PipelineRecord,
    PositionRecord,
    QuarantinedRecord,
    Record,
    RevokedIdentity,
    ServiceHealth,
    ServiceRecord,
    ServiceType,
    SidecarRecord,
    StageAssignment,
    TermFloor,
)
from .state import RouterState
from .unreadable import SnapshotRefused, UnknownCommand, UnknownResult

__all__ = [
    "AnyCommand",
    "Change",
    "CheckpointKind",
    "CheckpointRecord",
    "Checkpoints",
    "Expiry",
    "GroupMemberRecord",
    "GroupRecord",
    "InstanceAssignment",
    "JoinTokenRecord",
    "LeaseRenewal",
    "LocationRecord",
    "ManifestRecord",
    "MemberPartitions",
    "Moment",
    "Outcome",
    "PartitionOwner",
    "PartitionSeek",
    "PartitionSlot",
    "PipelinePhase",
    "PipelineRecord",
    "PoisonousRecord",
    "PositionCommit",
    "PositionRecord",
    "QuarantinedRecord",
    "Record",
    "Refusal",
    "RefusalCode",
    "RevokedIdentity",
    "RouterCommand",
    "RouterState",
    "RouterStateMachine",
    "ServiceHealth",
    "ServiceOffer",
    "ServiceRecord",
    "ServiceType",
    "SidecarRecord",
    "SingleCommand",
    "SnapshotRefused",
    "StageAssignment",
    "StageSlot",
    "Table",
    "TermFloor",
    "UnknownCommand",
    "UnknownResult",
    "apply_command",
    "clearing_part",
    "level_of",
    "parts_of",
    "pieces_of",
]
