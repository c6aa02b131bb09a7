"""Map the `kind` of a document to its model class."""

from typing import Any

from conveyor_registry.model.document import API_VERSION, plain_of
from conveyor_registry.model.names import nearest
from conveyor_registry.model.namespace import NamespaceDocument
from conveyor_registry.model.pipeline import Pipeline
from conveyor_registry.model.problem import DocumentRefused, Problem
from conveyor_registry.model.service import ServiceDocument
from conveyor_registry.model.service_kind import ServiceKind

AnyDocument = Pipeline | ServiceDocument | NamespaceDocument

KINDS: dict[str, type[AnyDocument]] = {
    "Pipeline": Pipeline,
    **{kind.value: ServiceDocument for kind in ServiceKind},
    "Namespace": NamespaceDocument,
}


def document_of(data: Any) -> AnyDocument:
    """Build a document of any kind from plain data.

    Raises:
        DocumentRefused: The data is invalid. The error lists every problem.
    """
    if not isinstance(data, dict):
        raise DocumentRefused(
            [Problem.error((), "a document must be a mapping with apiVersion and kind")]
        )
    written = {str(key).lower(): str(key) for key in data}
    problems = [
        Problem.error((written[key.lower()],), f"this key must be spelled {key!r}")
        for key in ("apiVersion", "kind")
        if key not in data and key.lower() in written
    ]
    if problems:
        raise DocumentRefused(problems)
    if data.get("apiVersion") != API_VERSION:
        message = f"must be {API_VERSION!r}"
        if "apiVersion" in data:
            message += f", not {str(data['apiVersion'])[:80]!r}"
        problems.append(Problem.error(("apiVersion",), message))
    kind = data.get("kind")
    model = KINDS.get(kind) if isinstance(kind, str) else None
    if model is None:
        close = nearest(kind, KINDS) if isinstance(kind, str) else None
        shown = f"{str(kind)[:80]!r} is not" if kind is not None else "must be"
        message = f"{shown} one of: {', '.join(KINDS)}"
        problems.append(Problem.error(("kind",), message, close))
    if model is None or problems:
        raise DocumentRefused(problems)
    return model.of(data)


def parse_document(data: bytes) -> AnyDocument:
    """Parse a document of any kind from JSON. This is the inverse of `canonical()`.

    Raises:
        DocumentRefused: The input is too large, not JSON, or not a valid document.
    """
    return document_of(plain_of(data))
