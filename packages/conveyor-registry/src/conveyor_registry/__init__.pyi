"""Service registry, consumer groups, load balancing and pipeline planning on Raft."""

from .core.assignors import assign
from .core.matching import Candidate, Matcher, parsed_pipeline
from .core.observations import Observations
from .core.tables import (
    InstanceFacts,
    PipelineFacts,
    SidecarTable,
    TableDocument,
    TableInstance,
    TablePartition,
    TablePipeline,
    instances_of,
    seeks_of,
    table_for,
    table_instance,
    table_partition,
)
from .errors import (
    Contended,
    InvalidRegistration,
    NotRegistered,
    RegistryError,
    TooManyWatchers,
    WatchOverflow,
)
from .group_coordinator import GroupCoordinator
from .liveness import HeldExpiry, Liveness, LivenessOptions
from .load_balancer import LoadBalancer
from .planner import plan
from .port import RaftPort
from .replanner import Replanner
from .service_registry import ServiceRegistry
from .views import (
    GroupMember,
    PartitionAssignment,
    RegisteredService,
    ServiceGroup,
    ServiceHealth,
    ServiceType,
)
from .watch import StateWatch

__all__ = [
    "Candidate",
    "Contended",
    "GroupCoordinator",
    "GroupMember",
    "HeldExpiry",
    "InstanceFacts",
    "InvalidRegistration",
    "Liveness",
    "LivenessOptions",
    "LoadBalancer",
    "Matcher",
    "NotRegistered",
    "Observations",
    "PartitionAssignment",
    "PipelineFacts",
    "RaftPort",
    "RegisteredService",
    "RegistryError",
    "Replanner",
    "ServiceGroup",
    "ServiceHealth",
    "ServiceRegistry",
    "ServiceType",
    "SidecarTable",
    "StateWatch",
    "TableDocument",
    "TableInstance",
    "TablePartition",
    "TablePipeline",
    "TooManyWatchers",
    "WatchOverflow",
    "assign",
    "instances_of",
    "parsed_pipeline",
    "plan",
    "seeks_of",
    "table_for",
    "table_instance",
    "table_partition",
]

__version__: str
