"""Namespace documents, which set quotas. A namespace without a document is unlimited."""

from typing import Annotated, Any, Literal, Self

from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.document import Absent, Document
from conveyor_registry.model.names import DEFAULT_NAMESPACE
from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import ByteCount, Count, Within

_COUNT_MAX = 1_000_000


class Quota(ManifestPart):
    """Resource limits of a namespace. An omitted key means no limit."""

    pipelines: Annotated[Count, Field(ge=0, le=_COUNT_MAX)] | None = None
    """Maximum number of pipelines, including disabled ones."""
    sidecars: Annotated[Count, Field(ge=0, le=_COUNT_MAX)] | None = None
    """Maximum number of sidecars. A sidecar with `WORKERS=4` counts as four."""
    services: Annotated[Count, Field(ge=0, le=_COUNT_MAX)] | None = None
    """Maximum number of registered services."""
    groups: Annotated[Count, Field(ge=0, le=_COUNT_MAX)] | None = None
    """Maximum number of consumer groups."""
    documents: Annotated[ByteCount, Within("1KiB", "1024GiB")] | None = None
    """Maximum total size of all documents, measured as the output of `conveyor get documents -o
    json` without whitespace.
    """


class NamespaceSpec(ManifestPart):
    """The settings of a namespace."""

    quota: Annotated[Quota, Absent] = Quota()
    """Resource limits of the namespace. Lowering a limit does not remove existing resources."""


class NamespaceDocument(Document):
    """A document of kind Namespace. Its name is the name of the namespace."""

    kind: Literal["Namespace"]
    """Kind of the document."""
    spec: Annotated[NamespaceSpec, Absent] = NamespaceSpec()
    """Settings of the namespace."""

    @property
    def namespace(self) -> str:
        """The namespace that the document configures."""
        return self.metadata.name

    def plain(self) -> dict[str, Any]:
        """Return the document as JSON-compatible data, without `metadata.namespace`."""
        data = super().plain()
        del data["metadata"]["namespace"]
        return data

    @model_validator(mode="after")
    def _check_namespace(self) -> Self:
        if self.metadata.namespace not in {DEFAULT_NAMESPACE, self.metadata.name}:
            raise PydanticCustomError(
                "namespace",
                "a Namespace cannot belong to another namespace; remove metadata.namespace",
            )
        return self
