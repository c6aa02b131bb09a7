"""Immutable, validated models of pipelines and services.

This package performs no I/O and reads no clock. `conveyor_config` parses YAML into these models,
the router validates them before it proposes them to Raft, and the planner and the sidecars parse
them from their canonical bytes.
"""

from .apply_limits import APPLY_BYTES_MAX, APPLY_DOCUMENTS_MAX, too_much
from .changes import Change, changes
from .connectors import StageConnector, connector_of
from .document import (
    API_VERSION,
    DOCUMENT_BYTES_MAX,
    Document,
    Metadata,
)
from .graph import Graph
from .kinds import (
    KINDS,
    AnyDocument,
    document_of,
    parse_document,
)
from .name_fields import Endpoint
from .names import (
    DEFAULT_NAMESPACE,
    DocumentKey,
    is_loopback,
    is_name,
    nearest,
    split_endpoint,
)
from .namespace import NamespaceDocument, Quota
from .pipeline import Edge, HostMatch, Pipeline, PipelineSpec, ResolvedStage, Stage
from .policies import (
    BATCH_DEFAULT,
    CALL_TIMEOUT_DEFAULT_MS,
    Batch,
    BatchPolicy,
    DeadLetterPolicy,
    Delivery,
    Miss,
    Order,
    RetryPolicy,
    Slow,
    SpillPolicy,
    WatermarkPolicy,
)
from .predicate import Predicate, PredicateError, parse_predicate
from .problem import (
    DocumentRefused,
    Problem,
    Severity,
    errors_of,
    parse_path,
    render_path,
)
from .service import (
    Declares,
    Match,
    ServiceDocument,
    ServiceOffer,
    ServiceSpec,
    ServiceTls,
    ServiceTraits,
)
from .service_kind import DOCUMENT_KINDS, ServiceKind
from .service_names import ServiceNames
from .units import (
    format_bytes,
    format_duration,
    parse_bytes,
    parse_duration_ms,
)
from .validate import check, check_configs, check_services, validate

__all__ = [
    "API_VERSION",
    "APPLY_BYTES_MAX",
    "APPLY_DOCUMENTS_MAX",
    "BATCH_DEFAULT",
    "CALL_TIMEOUT_DEFAULT_MS",
    "DEFAULT_NAMESPACE",
    "DOCUMENT_BYTES_MAX",
    "DOCUMENT_KINDS",
    "KINDS",
    "AnyDocument",
    "Batch",
    "BatchPolicy",
    "Change",
    "DeadLetterPolicy",
    "Declares",
    "Delivery",
    "Document",
    "DocumentKey",
    "DocumentRefused",
    "Edge",
    "Endpoint",
    "Graph",
    "HostMatch",
    "Match",
    "Metadata",
    "Miss",
    "NamespaceDocument",
    "Order",
    "Pipeline",
    "PipelineSpec",
    "Predicate",
    "PredicateError",
    "Problem",
    "Quota",
    "ResolvedStage",
    "RetryPolicy",
    "ServiceDocument",
    "ServiceKind",
    "ServiceNames",
    "ServiceOffer",
    "ServiceSpec",
    "ServiceTls",
    "ServiceTraits",
    "Severity",
    "Slow",
    "SpillPolicy",
    "Stage",
    "StageConnector",
    "WatermarkPolicy",
    "changes",
    "check",
    "check_configs",
    "check_services",
    "connector_of",
    "document_of",
    "errors_of",
    "format_bytes",
    "format_duration",
    "is_loopback",
    "is_name",
    "nearest",
    "parse_bytes",
    "parse_document",
    "parse_duration_ms",
    "parse_path",
    "parse_predicate",
    "render_path",
    "split_endpoint",
    "too_much",
    "validate",
]
