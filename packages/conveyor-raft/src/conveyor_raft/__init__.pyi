"""A Raft library for asyncio: sans-I/O core, durable SQLite log, gRPC transport."""

from .backup.service import BackupServiceImpl
from .client_session import ClientSession, SessionToken
from .config import RaftConfig, TlsConfig
from .core.change import MembershipChange
from .core.raft_core import RaftCore
from .core.types import (
    ClusterId,
    LogIndex,
    Member,
    MembershipStatus,
    NodeId,
    RaftRole,
    Standing,
    Term,
)
from .errors import (
    BackupDamaged,
    BackupError,
    BackupFailed,
    BackupNotFound,
    BackupUnsuitable,
    Busy,
    ChangeRefused,
    CommandRejected,
    Corrupt,
    DiskFull,
    Failed,
    ForkedProcess,
    FormationError,
    InvalidChange,
    InvariantViolation,
    LeaseUnavailable,
    ListenError,
    Locked,
    Missing,
    NodeStopped,
    NoQuorum,
    NotLeader,
    NotReady,
    PayloadTooLarge,
    RaftError,
    ReadError,
    RejectedError,
    ResultNotKept,
    SessionExpired,
    ShuttingDown,
    StorageError,
    TlsError,
    TooStale,
    TransferFailed,
    TransferInProgress,
    UnknownInSession,
    UnknownOutcome,
    Unreachable,
    WrongIdentity,
)
from .events import EventLog, EventRecord, RaftEvent
from .isolated.node import IsolatedRaftNode
from .machines.base import BatchStateMachine, Entry, StateMachine
from .machines.codecs import CommandCodec
from .machines.key_value import (
    KeyValueChange,
    KeyValueCommand,
    KeyValueResult,
    KeyValueState,
    KeyValueStateMachine,
    KeyValueWatcher,
    KeyValueWatchOverrun,
)
from .network import Peers, RaftNetwork
from .node import RaftNode
from .remote import RemoteNode
from .router import RouterCommand, RouterState, RouterStateMachine
from .status import (
    Applied,
    LeadershipChanged,
    NodeEvent,
    NodeHealth,
    PeerStatus,
    RaftStatus,
)
from .storage.base import LogStorage
from .storage.memory import MemoryLogStorage
from .storage.sqlite import SQLiteLogStorage
from .sync.node import SyncRaftNode
from .sync.shared_node import SharedRaftNode
from .transport.base import RaftTransport
from .transport.grpc import GrpcTransport
from .transport.memory import MemoryNetwork, MemoryTransport
from .transport.service import RaftTransportService
from .watch import Watcher

__all__ = [
    "Applied",
    "BackupDamaged",
    "BackupError",
    "BackupFailed",
    "BackupNotFound",
    "BackupServiceImpl",
    "BackupUnsuitable",
    "BatchStateMachine",
    "Busy",
    "ChangeRefused",
    "ClientSession",
    "ClusterId",
    "CommandCodec",
    "CommandRejected",
    "Corrupt",
    "DiskFull",
    "Entry",
    "EventLog",
    "EventRecord",
    "Failed",
    "ForkedProcess",
    "FormationError",
    "GrpcTransport",
    "InvalidChange",
    "InvariantViolation",
    "IsolatedRaftNode",
    "KeyValueChange",
    "KeyValueCommand",
    "KeyValueResult",
    "KeyValueState",
    "KeyValueStateMachine",
    "KeyValueWatchOverrun",
    "KeyValueWatcher",
    "LeadershipChanged",
    "LeaseUnavailable",
    "ListenError",
    "Locked",
    "LogIndex",
    "LogStorage",
    "Member",
    "MembershipChange",
    "MembershipStatus",
    "MemoryLogStorage",
    "MemoryNetwork",
    "MemoryTransport",
    "Missing",
    "NoQuorum",
    "NodeEvent",
    "NodeHealth",
    "NodeId",
    "NodeStopped",
    "NotLeader",
    "NotReady",
    "PayloadTooLarge",
    "PeerStatus",
    "Peers",
    "RaftConfig",
    "RaftCore",
    "RaftError",
    "RaftEvent",
    "RaftNetwork",
    "RaftNode",
    "RaftRole",
    "RaftStatus",
    "RaftTransport",
    "RaftTransportService",
    "ReadError",
    "RejectedError",
    "RemoteNode",
    "ResultNotKept",
    "RouterCommand",
    "RouterState",
    "RouterStateMachine",
    "SQLiteLogStorage",
    "SessionExpired",
    "SessionToken",
    "SharedRaftNode",
    "ShuttingDown",
    "Standing",
    "StateMachine",
    "StorageError",
    "SyncRaftNode",
    "Term",
    "TlsConfig",
    "TlsError",
    "TooStale",
    "TransferFailed",
    "TransferInProgress",
    "UnknownInSession",
    "UnknownOutcome",
    "Unreachable",
    "Watcher",
    "WrongIdentity",
]

__version__: str
