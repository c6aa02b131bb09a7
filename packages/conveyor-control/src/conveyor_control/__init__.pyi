"""Cluster coordination: leader leases, work assignment, barriers, decisions and backups."""

from .assignment.ownership import Ownership, Served, VnodeWork
from .assignment.rebalancer import Rebalancer
from .assignment.snapshot_store import AssignmentSnapshotStore, Conflict, Rotated, RotateOutcome
from .backups.archive import Archive, ArchivedFile
from .backups.cluster_backups import ClusterBackups
from .backups.document_catalog import DocumentCatalog, with_documents
from .barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from .barrier.coordinator import BarrierCoordinator, BarrierLimits
from .barrier.epochs import EpochAllocator
from .barrier.messages import (
    ACK_KEY,
    ANNOUNCEMENT_KEY,
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    QuorumOutcome,
    Reached,
    TimedOut,
)
from .catalog.manifest_store import CatalogConflictError, CatalogManifestStore
from .catalog.replica import CatalogReplica, ReplicaState
from .clock import Clock, SystemClock
from .cluster_server import ClusterServer
from .controller import ClusterController, Locality
from .core.assignment import AssignmentSnapshot
from .core.barrier_rounds import CheckpointProgress
from .core.catalog import CatalogConflict, CatalogManifest, CatalogManifestEntry
from .core.gossip.gossip import GossipSettings
from .core.rotation import Rotation, RotationLimits
from .core.scan_filter import FilterError
from .errors import (
    BarrierRefused,
    CatalogManifestError,
    ClusterError,
    ClusterTlsError,
    DecisionError,
    Fenced,
    LeaseError,
    LockLost,
    LockTimeout,
    NotTheLeader,
    ScanError,
    SnapshotError,
    StoreError,
    StoreUnavailable,
    UnknownOutcome,
    UnreadableObject,
)
from .gossip.chitchat_kv import ChitchatKv
from .gossip.node import GossipConfig, GossipNode
from .kv.base import ClusterKv, InMemoryKv
from .kv.raft_kv import RaftKv
from .leadership.fenced_register import FencedRegister, FencedValue
from .leadership.leader import leader_of
from .leadership.leader_lease import (
    Acquired,
    Held,
    LeaderLease,
    LeaderLeaseStore,
    LeaseOutcome,
    lease_grants_leadership,
)
from .leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from .locks.contender import LockHolder
from .locks.held_lock import HeldLock
from .locks.named_locks import Election, Locks
from .locks.sync_locks import SyncLocks
from .members import UNASSIGNED, NodeId, NodeInfo, NodeState, assignable_node_ids
from .peer_channels import PeerChannels
from .scan.arrow_tables import ArrowTables
from .scan.client import QueryClientPool, RemoteBatchStream, remote_scan_client
from .scan.cluster_scan import cluster_scan
from .scan.merged_scan import MergedScan, merge_scans
from .scan.query_handler import (
    OpenScan,
    QueryHandlerSlot,
    RemoteQueryHandler,
    ScanRequest,
    StreamingQueryHandler,
)
from .scan.service import RemoteScanService
from .store.base import ControlStore
from .store.bucket import BucketStore
from .store.directory import DirectoryStore
from .store.memory import MemoryStore
from .store.numbered import NumberedObject, NumberedObjects
from .store.raft import RaftStore
from .store.remote import RemoteStore
from .store.remote_service import RemoteStoreService
from .store.urls import open_store
from .tls import ClusterTls, cluster_tls, set_cluster_tls
from .watch import Watch

__all__ = [
    "ACK_KEY",
    "ANNOUNCEMENT_KEY",
    "UNASSIGNED",
    "Acquired",
    "Archive",
    "ArchivedFile",
    "ArrowTables",
    "AssignmentSnapshot",
    "AssignmentSnapshotStore",
    "BarrierAck",
    "BarrierAnnouncement",
    "BarrierCoordinator",
    "BarrierLimits",
    "BarrierRefused",
    "BucketStore",
    "CatalogConflict",
    "CatalogConflictError",
    "CatalogManifest",
    "CatalogManifestEntry",
    "CatalogManifestError",
    "CatalogManifestStore",
    "CatalogReplica",
    "CheckpointDecisionStore",
    "CheckpointProgress",
    "ChitchatKv",
    "Clock",
    "ClusterBackups",
    "ClusterController",
    "ClusterError",
    "ClusterKv",
    "ClusterServer",
    "ClusterTls",
    "ClusterTlsError",
    "Conflict",
    "ControlStore",
    "Decision",
    "DecisionError",
    "DirectoryStore",
    "DocumentCatalog",
    "Election",
    "EpochAllocator",
    "Failed",
    "Fenced",
    "FencedRegister",
    "FencedValue",
    "FilterError",
    "GossipConfig",
    "GossipNode",
    "GossipSettings",
    "Held",
    "HeldLock",
    "InMemoryKv",
    "LeaderLease",
    "LeaderLeaseConfig",
    "LeaderLeaseManager",
    "LeaderLeaseStore",
    "LeaseError",
    "LeaseOutcome",
    "Locality",
    "LockHolder",
    "LockLost",
    "LockTimeout",
    "Locks",
    "MemoryStore",
    "MergedScan",
    "NodeId",
    "NodeInfo",
    "NodeState",
    "NotTheLeader",
    "NumberedObject",
    "NumberedObjects",
    "OpenScan",
    "Ownership",
    "PeerChannels",
    "Phase",
    "QueryClientPool",
    "QueryHandlerSlot",
    "QuorumOutcome",
    "RaftKv",
    "RaftStore",
    "Reached",
    "Rebalancer",
    "RemoteBatchStream",
    "RemoteQueryHandler",
    "RemoteScanService",
    "RemoteStore",
    "RemoteStoreService",
    "ReplicaState",
    "RotateOutcome",
    "Rotated",
    "Rotation",
    "RotationLimits",
    "ScanError",
    "ScanRequest",
    "Served",
    "SnapshotError",
    "StoreError",
    "StoreUnavailable",
    "StreamingQueryHandler",
    "SyncLocks",
    "SystemClock",
    "TimedOut",
    "UnknownOutcome",
    "UnreadableObject",
    "Verdict",
    "VnodeWork",
    "Watch",
    "assignable_node_ids",
    "cluster_scan",
    "cluster_tls",
    "leader_of",
    "lease_grants_leadership",
    "merge_scans",
    "open_store",
    "remote_scan_client",
    "set_cluster_tls",
    "with_documents",
]

__version__: str
