"""Operate a Conveyor cluster from Python, with `Client` or `AsyncClient`."""

from .async_client import AsyncClient
from .checkpoints.locations import StoredCheckpoint
from .client import Client
from .doctor.checks import Finding, Severity
from .doctor.examination import DoctorReport
from .errors import (
    IndeterminateError,
    MissingError,
    OperationError,
    RejectedError,
    ServerError,
    UnavailableError,
)
from .overview.why import Cause, Explanation
from .pipelines.reference import PipelineRef
from .records.outcome import RecordOutcome, RecordStep
from .results import (
    ApplyRejectedError,
    ApplyResult,
    CheckpointResult,
    ClusterStatus,
    DataEffect,
    DeadLetter,
    DeadLetterGroup,
    DocumentResult,
    PipelineStatus,
    Position,
    RedriveResult,
    RestoreResult,
    SeekResult,
    StageStatus,
    SwitchFailedError,
    SwitchResult,
    TappedRecord,
)

__all__ = [
    "ApplyRejectedError",
    "ApplyResult",
    "AsyncClient",
    "Cause",
    "CheckpointResult",
    "Client",
    "ClusterStatus",
    "DataEffect",
    "DeadLetter",
    "DeadLetterGroup",
    "DoctorReport",
    "DocumentResult",
    "Explanation",
    "Finding",
    "IndeterminateError",
    "MissingError",
    "OperationError",
    "PipelineRef",
    "PipelineStatus",
    "Position",
    "RecordOutcome",
    "RecordStep",
    "RedriveResult",
    "RejectedError",
    "RestoreResult",
    "SeekResult",
    "ServerError",
    "Severity",
    "StageStatus",
    "StoredCheckpoint",
    "SwitchFailedError",
    "SwitchResult",
    "TappedRecord",
    "UnavailableError",
]

__version__: str
