"""The kinds of resource that `conveyor get` lists."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from conveyor_cli.display.assignment_views import (
    assignment_data,
    assignment_row,
    assignments,
    position_data,
    position_row,
    positions,
)
from conveyor_cli.display.resources import (
    document_of,
    document_row,
    documents,
    group_data,
    group_row,
    namespace_data,
    namespace_row,
    pipeline_data,
    pipeline_row,
    service_row,
    sidecar_row,
)
from conveyor_operations.overview.data import service_data, sidecar_data
from conveyor_operations.overview.figures import Data
from conveyor_operations.overview.listing import Fetch, listed
from conveyor_registry.model import DOCUMENT_KINDS, ServiceKind


@dataclass(frozen=True, slots=True)
class View:
    """How to fetch one kind of resource, and how to render it as a row and as data."""

    kind: str
    columns: Sequence[str]
    fetch: Fetch
    row: Callable[[Any, float], Sequence[object]]
    data: Callable[[Any], Data]


VIEWS: Mapping[str, View] = {
    "pipelines": View(
        "Pipeline",
        ("NAMESPACE", "NAME", "PHASE", "VERSION", "SINCE", "REASON"),
        listed("Pipeline"),
        pipeline_row,
        pipeline_data,
    ),
    "services": View(
        "Service",
        ("NAMESPACE", "NAME", "KIND", "HEALTH", "ENDPOINT", "SIDECAR", "ID", "HEARTBEAT", "REASON"),
        listed("Service"),
        service_row,
        service_data,
    ),
    "sidecars": View(
        "Sidecar",
        (
            "NAMESPACE",
            "ID",
            "HEALTH",
            "ENDPOINT",
            "POD",
            "SERVICES",
            "LOAD",
            "TABLE",
            "HEARTBEAT",
            "REASON",
        ),
        listed("Sidecar"),
        sidecar_row,
        sidecar_data,
    ),
    "groups": View(
        "Group",
        ("ID", "SERVICE", "GENERATION", "MEMBERS", "PARTITIONS", "TOPICS"),
        listed("Group"),
        group_row,
        group_data,
    ),
    "assignments": View(
        "Assignment",
        (
            "PIPELINE",
            "STAGE",
            "KIND",
            "INSTANCE",
            "SIDECAR",
            "SERVICE",
            "TERM",
            "PARTITIONS",
            "HEALTH",
        ),
        assignments,
        assignment_row,
        assignment_data,
    ),
    "positions": View(
        "Position",
        ("PIPELINE", "STAGE", "PARTITION", "ORDINAL", "POSITION", "TERM", "FINISHED", "COMMITTED"),
        positions,
        position_row,
        position_data,
    ),
    "namespaces": View(
        "Namespace",
        ("NAME", "PIPELINES", "SIDECARS", "SERVICES", "GROUPS", "DOCUMENTS"),
        listed("Namespace"),
        namespace_row,
        namespace_data,
    ),
    "documents": View(
        "Document",
        ("KIND", "NAMESPACE", "NAME", "VERSION", "DIGEST"),
        documents(*DOCUMENT_KINDS),
        document_row,
        document_of,
    ),
    **{
        f"{kind.lower()}s": View(
            kind,
            ("KIND", "NAMESPACE", "NAME", "VERSION", "DIGEST"),
            listed(kind),
            document_row,
            document_of,
        )
        for kind in ServiceKind
    },
}
