"""A stage's connector: its type, effective configuration, service name and digest.

Every connector stage becomes a service of its own, because what a connector can do depends on its
configuration.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import NamedTuple

from conveyor_registry.model.names import CONNECTOR_PREFIX
from conveyor_registry.model.pipeline import Stage
from conveyor_registry.model.service import ServiceDocument
from conveyor_registry.model.service_kind import ServiceKind

_PART_LENGTH_MAX = 24


class StageConnector(NamedTuple):
    """The connector of one stage, merged with its service document.

    Attributes:
        name: The connector's type, without `connector/`.
        kind: The stage's kind.
        config: The flattened configuration, with its secret references as written.
        labels: The labels that a host must have.
        service: The name of the service that a host builds for the stage.
    """

    name: str
    kind: ServiceKind
    config: Mapping[str, str]
    labels: Mapping[str, str]
    service: str

    def __str__(self) -> str:
        """Return the kind and type, as in `source connector/files`."""
        return f"{self.kind.lower()} {CONNECTOR_PREFIX}{self.name}"

    def digest(self, storage_id: str, incarnation: int) -> str:
        """Return a digest of everything that the stage's service is built from."""
        parts = [self.name, self.kind, self.config, storage_id, incarnation]
        return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:32]

    def fits(self, labels: Mapping[str, str]) -> bool:
        """Return whether a host with these labels may run the stage."""
        return self.labels.items() <= labels.items()


def connector_of(
    pipeline_id: str, stage: Stage, document: ServiceDocument | None = None
) -> StageConnector | None:
    """Return a stage's connector, or None if the stage runs an ordinary service.

    Args:
        pipeline_id: The pipeline, as `namespace/name`.
        stage: One of its stages.
        document: The service document that the stage refers to, if there is one.
    """
    name = stage.connector(document)
    if name is None:
        return None
    matches = (None if document is None else document.spec.match, stage.match)
    return StageConnector(
        name=name,
        kind=stage.kind,
        config=stage.resolved(document).config,
        labels={key: value for one in matches if one for key, value in one.labels.items()},
        service=service_name(pipeline_id, stage.id),
    )


def service_name(pipeline_id: str, stage: str) -> str:
    """Return the name of a connector stage's service, which is unique in its namespace."""
    unique = hashlib.sha256(f"{pipeline_id}/{stage}".encode()).hexdigest()[:10]
    pipeline = pipeline_id.rpartition("/")[2]
    return f"{pipeline[:_PART_LENGTH_MAX]}-{stage[:_PART_LENGTH_MAX]}-{unique}"
