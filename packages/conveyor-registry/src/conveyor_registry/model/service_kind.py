"""The names of service kinds and document kinds."""

from enum import StrEnum


class ServiceKind(StrEnum):
    """The four kinds of service. Each value is the `kind` of the service's document."""

    SOURCE = "Source"
    TRANSFORM = "Transform"
    SINK = "Sink"
    LOOKUP = "Lookup"


DOCUMENT_KINDS = ("Pipeline", *(kind.value for kind in ServiceKind), "Namespace")
"""All valid values of a document's `kind`."""
