"""The base class of all documents, with canonical bytes and a digest.

The canonical form is JSON with sorted keys and no whitespace. It includes all defaults, so a
pipeline keeps its meaning if a later release changes a default. Optional keys that are unset are
omitted. Quantities keep their units, so the canonical form is itself a valid manifest that can be
displayed, edited and applied again. The digest is the SHA-256 of the canonical bytes.
"""

import hashlib
import json
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal, Self

from pydantic import (
    Field,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    ValidationError,
)
from pydantic_core import CoreSchema, core_schema

from conveyor_registry.model.name_fields import Labels, Name
from conveyor_registry.model.names import DEFAULT_NAMESPACE, DocumentKey
from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.problem import DocumentRefused, Problem
from conveyor_registry.model.validation_problems import problems_of

API_VERSION = "conveyor/v1"
DOCUMENT_BYTES_MAX = 256 << 10


def _empty_if_absent(value: Any) -> Any:
    return {} if value is None else value


class Metadata(ManifestPart):
    """A document's name, namespace and labels."""

    name: Name
    """Name of the document, unique per kind within its namespace. Stages refer to a service
    document by this name.
    """
    namespace: Name = DEFAULT_NAMESPACE
    """Namespace of the document. A pipeline can use only the services, documents and sidecars in
    its own namespace.
    """
    labels: Labels = Field(default_factory=dict)
    """Up to 64 key-value labels for people and tools. They do not affect routing."""


class Document(ManifestPart):
    """Base class of `Pipeline`, `ServiceDocument` and `NamespaceDocument`."""

    api_version: Literal["conveyor/v1"]
    """Version of the manifest format."""
    kind: str
    """Kind of the document."""
    metadata: Metadata
    """Name, namespace and labels of the document."""

    @property
    def name(self) -> str:
        """The value of `metadata.name`."""
        return self.metadata.name

    @property
    def namespace(self) -> str:
        """The value of `metadata.namespace`."""
        return self.metadata.namespace

    @property
    def key(self) -> DocumentKey:
        """The kind, namespace and name, which identify the document in a cluster."""
        return DocumentKey(self.kind, self.namespace, self.name)

    @property
    def id(self) -> str:
        """The ID `namespace/name`, which is unique per kind."""
        return self.key.qualified_name

    def plain(self) -> dict[str, Any]:
        """Return the document as JSON-compatible data, with the keys of a manifest."""
        return self.model_dump(mode="json", by_alias=True, exclude_none=True)

    def canonical(self) -> bytes:
        """Return the canonical bytes, which are identical for equal documents."""
        return self._canonical

    @cached_property
    def _canonical(self) -> bytes:
        return json.dumps(
            self.plain(), sort_keys=True, separators=(",", ":"), ensure_ascii=False
        ).encode()

    @cached_property
    def digest(self) -> str:
        """The SHA-256 of the canonical bytes, in hexadecimal."""
        return hashlib.sha256(self.canonical()).hexdigest()

    @classmethod
    def of(cls, data: Any) -> Self:
        """Build a document from the plain data that a YAML or JSON parser returns.

        Raises:
            DocumentRefused: The data is invalid. The error lists every problem with its path.
        """
        try:
            return cls.model_validate(data, by_name=False)  # Accept manifest keys only.
        except ValidationError as error:
            raise DocumentRefused(problems_of(error, cls, data)) from None

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse a document from JSON. This is the inverse of `canonical`.

        Raises:
            DocumentRefused: The input is too large, not JSON, or not a valid document of this
                class.
        """
        return cls.of(plain_of(data))


def plain_of(data: bytes) -> Any:
    """Parse JSON of limited size into plain data.

    Raises:
        DocumentRefused: The input is too large or not JSON.
    """
    if len(data) > DOCUMENT_BYTES_MAX:
        raise DocumentRefused(
            [
                Problem.error(
                    (), f"the document has {len(data)} bytes; the limit is {DOCUMENT_BYTES_MAX}"
                )
            ]
        )
    try:
        return json.loads(data)
    except (ValueError, RecursionError) as error:
        raise DocumentRefused([Problem.error((), f"not JSON: {error}")]) from None


CONFIG_ENTRIES_MAX = 256
CONFIG_CHARACTERS_MAX = 64 << 10


def check_config_size(config: dict[str, str]) -> dict[str, str]:
    """Return a flat configuration, or raise `ValueError` if it exceeds the limits."""
    if len(config) > CONFIG_ENTRIES_MAX:
        raise ValueError(f"too many entries: {len(config)} (at most {CONFIG_ENTRIES_MAX})")
    size = sum(len(key) + len(value) for key, value in config.items())
    if size > CONFIG_CHARACTERS_MAX:
        raise ValueError(f"too many characters: {size} (at most {CONFIG_CHARACTERS_MAX})")
    return config


@dataclass(frozen=True, slots=True)
class _Absent:
    def __get_pydantic_core_schema__(
        self, source: Any, handler: GetCoreSchemaHandler
    ) -> CoreSchema:
        return core_schema.no_info_before_validator_function(_empty_if_absent, handler(source))

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        return {"anyOf": [handler(schema), {"type": "null"}]}


Absent = _Absent()
"""An annotation that reads a key without a value (`config:`) as an empty mapping."""
