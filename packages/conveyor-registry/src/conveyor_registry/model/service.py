"""Service documents, and the traits that a registered service declares.

A service document is optional, because a pipeline can name any registered service. Use one to add
configuration and limits, to pin an address, or to bind a third-party service that does not
implement `ServiceInfo` and therefore cannot describe itself.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Literal, NamedTuple, Self

from pydantic import AfterValidator, Field, WithJsonSchema, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.config_values import NestedConfig
from conveyor_registry.model.document import Absent, Document
from conveyor_registry.model.name_fields import Endpoint, Labels, Name
from conveyor_registry.model.names import DEFAULT_NAMESPACE
from conveyor_registry.model.policies import BatchPolicy, ManifestPart
from conveyor_registry.model.secret_references import check_reference
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.units import Count, DurationMs, Flag, Within

PARTITIONS_MAX = 10_000
PARTITION_LENGTH_MAX = 253

_GRPC_SERVICE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*")


def _check_grpc_service(text: str) -> str:
    if len(text) > 253 or _GRPC_SERVICE.fullmatch(text) is None:
        raise PydanticCustomError(
            "grpc_service",
            "{text} is not a fully qualified gRPC service name, such as acme.Enricher",
            {"text": f"{text[:80]!r}"},
        )
    return text


def _check_partitions(names: tuple[str, ...]) -> tuple[str, ...]:
    if not 1 <= len(names) <= PARTITIONS_MAX:
        raise PydanticCustomError(
            "partitions", "must list between 1 and {max} partitions", {"max": PARTITIONS_MAX}
        )
    if len(set(names)) != len(names):
        raise PydanticCustomError("partitions", "a partition is listed twice")
    if any(not 1 <= len(name) <= PARTITION_LENGTH_MAX for name in names):
        raise PydanticCustomError("partitions", "a partition name must have 1 to 253 characters")
    return names


GrpcService = Annotated[
    str,
    AfterValidator(_check_grpc_service),
    WithJsonSchema({"type": "string", "pattern": f"^{_GRPC_SERVICE.pattern}$"}),
]
"""A fully qualified gRPC service name."""

Partitions = Annotated[
    tuple[str, ...],
    AfterValidator(_check_partitions),
    WithJsonSchema(
        {
            "type": "array",
            "items": {
                "type": ["string", "number", "boolean"],
                "minLength": 1,
                "maxLength": PARTITION_LENGTH_MAX,
            },
            "minItems": 1,
            "maxItems": PARTITIONS_MAX,
            "uniqueItems": True,
        }
    ),
]
"""Distinct partition names. Numbers do not need quotes."""


SecretReference = Annotated[
    str,
    AfterValidator(check_reference),
    WithJsonSchema({"type": "string", "pattern": r"^\$\{(env|file):[^{}]+\}$"}),
]
"""``${env:NAME}`` or ``${file:NAME}``."""

_SERVER_NAME = r"^[A-Za-z0-9.-]{0,190}[A-Za-z][A-Za-z0-9.-]{0,62}$"


def _check_server_name(text: str) -> str:
    if re.fullmatch(_SERVER_NAME, text) is None:
        raise ValueError(f"{text[:80]!r} is not a DNS name, such as prices.example.com")
    return text


ServerName = Annotated[
    str,
    AfterValidator(_check_server_name),
    WithJsonSchema({"type": "string", "pattern": _SERVER_NAME}),
]
"""A DNS name in a certificate."""


class ServiceTls(ManifestPart):
    """TLS settings for calls to a service at a static `endpoint`."""

    ca: SecretReference | None = None
    """Secret reference to the trusted CA certificates, in PEM format. Defaults to the public
    certificate authorities.
    """
    server_name: ServerName | None = None
    """Name that the service's certificate must contain. Defaults to the host of `endpoint`."""
    certificate: SecretReference | None = None
    """Secret reference to the client certificate that sidecars present for mutual TLS, in PEM
    format. Requires `key`.
    """
    key: SecretReference | None = None
    """Secret reference to the private key of `certificate`, in PEM format."""


class Match(ManifestPart):
    """Criteria that identify a process as this service. All given keys must match."""

    port: Annotated[Count, Field(ge=1, le=65_535)] | None = None
    """Port on which the process listens."""
    grpc_service: GrpcService | None = None
    """Fully qualified name of a gRPC service that the process lists through reflection, such as
    `acme.Enricher`. Calls still go to `conveyor.service.v1`.
    """
    labels: Labels = Field(default_factory=dict)
    """Labels that the service must report in `Describe`, with these values."""


class Declares(ManifestPart):
    """The capabilities of a service that does not implement `ServiceInfo`."""

    idempotent: Flag = False
    """For sinks, declares that writing a record twice with the same record ID has the same effect
    as writing it once. Required for `effectively-once`.
    """
    transactional: Flag | None = None
    """For sinks, declares that records are committed together with their deduplication records and
    are never written twice. Required for `exactly-once`.
    """
    prepared_timeout_ms: Annotated[DurationMs, Within("1ms", "365d")] | None = None
    """For two-phase commit sinks, the time after which the destination aborts a prepared
    transaction (default: never). With `exactly-once`, it must exceed the pipeline's `maxOutage`.
    """
    stable_offsets: Flag = False
    """For sources, declares that positions are increasing integers that identify the same record on
    every replay. Required for `effectively-once` and `exactly-once`.
    """
    bounded: Flag = False
    """For sources, declares that the input is finite. The pipeline completes when the input
    ends.
    """
    partitions: Partitions = ("0",)
    """For sources, the names of 1 to 10000 partitions, which are divided among the source's
    instances.
    """


class ServiceSpec(ManifestPart):
    """The contents of a service document."""

    connector: Name | None = None
    """Type of the connector that implements the service, such as `postgres`. `config` then holds
    the connector's settings, and `match.labels` selects its hosts.
    """
    match: Match | None = None
    """Criteria that identify a registered process as this service, all of which must match. By
    default, a process matches by its kind and the name that it reports in `Describe`.
    """
    declares: Declares | None = None
    """Capabilities of a service that does not implement `ServiceInfo`. A service's own description
    takes precedence.
    """
    endpoint: Endpoint | None = None
    """Static address (`host:port`) of a service that no sidecar discovers. Any sidecar in the
    namespace may call it, and `match` is ignored.
    """
    tls: ServiceTls | None = None
    """Call `endpoint` over TLS; `{}` is enough if a public authority issued the service's
    certificate. If unset, records and secrets are sent in plaintext.
    """
    token: SecretReference | None = None
    """Secret reference to a token that is sent as `authorization: Bearer` with every call to
    `endpoint`. Requires `tls` unless the endpoint is on loopback.
    """
    config: NestedConfig = Field(default_factory=dict)
    """String settings passed to the service with every call (`ctx.config` in Python), or a
    connector's settings, which may be nested. They are limited to 256 values and 65,536 characters
    in total, and a stage can add and override top-level keys.
    """
    timeout_ms: Annotated[DurationMs, Within("1ms", "10m")] | None = None
    """Timeout of a single-record call, doubled for a batch; a stage can override it. Defaults to
    the service's own timeout, then 30s.
    """
    batch: BatchPolicy | None = None
    """Size limits of one call. A stage can override each key."""


class ServiceDocument(Document):
    """A document of kind Source, Transform, Sink or Lookup."""

    kind: Literal["Source", "Transform", "Sink", "Lookup"]
    """Kind of the service. A `Source` reads records, a `Transform` changes them, a `Sink` writes
    them, and a `Lookup` finds values for them.
    """
    spec: Annotated[ServiceSpec, Absent] = ServiceSpec()
    """Settings that supplement the service's own description."""

    @property
    def service_kind(self) -> ServiceKind:
        """The kind as a `ServiceKind`."""
        return ServiceKind(self.kind)

    @model_validator(mode="after")
    def _check_connector(self) -> Self:
        spec = self.spec
        if spec.connector is None:
            return self
        if self.service_kind is ServiceKind.LOOKUP:
            raise PydanticCustomError("connector", "a Lookup cannot have a connector")
        if spec.endpoint is not None or spec.declares is not None:
            raise PydanticCustomError(
                "connector", "connector cannot be combined with endpoint or declares"
            )
        if spec.match is not None and (spec.match.port or spec.match.grpc_service):
            raise PydanticCustomError("connector", "with a connector, match can have only labels")
        return self

    @model_validator(mode="after")
    def _check_declares(self) -> Self:
        declares = self.spec.declares
        if declares is None:
            return self
        if declares.idempotent and self.service_kind is not ServiceKind.SINK:
            raise PydanticCustomError("declares", "only a Sink can declare idempotent")
        if declares.transactional and self.service_kind is not ServiceKind.SINK:
            raise PydanticCustomError("declares", "only a Sink can declare transactional")
        if declares.prepared_timeout_ms and self.service_kind is not ServiceKind.SINK:
            raise PydanticCustomError("declares", "only a Sink can declare preparedTimeout")
        of_source = declares.stable_offsets or declares.bounded or declares.partitions != ("0",)
        if of_source and self.service_kind is not ServiceKind.SOURCE:
            raise PydanticCustomError(
                "declares", "only a Source can declare stableOffsets, bounded or partitions"
            )
        return self

    def offer(self) -> "ServiceTraits | None":
        """Return the traits in `spec.declares`, or None if the document declares none."""
        declares = self.spec.declares
        if declares is None:
            return None
        return ServiceTraits(
            kind=self.service_kind,
            name=self.name,
            namespace=self.namespace,
            partitions=declares.partitions,
            stable_offsets=declares.stable_offsets,
            bounded=declares.bounded,
            idempotent=declares.idempotent,
            transactional=bool(declares.transactional),
            prepared_timeout_ms=declares.prepared_timeout_ms or 0,
        )


class ServiceTraits(NamedTuple):
    """The properties of a registered service that validation and planning depend on."""

    kind: ServiceKind
    name: str
    namespace: str = DEFAULT_NAMESPACE
    labels: Mapping[str, str] = {}
    partitions: tuple[str, ...] = ("0",)
    stable_offsets: bool = False
    bounded: bool = False
    idempotent: bool = False
    transactional: bool = False
    prepared_timeout_ms: int = 0


ServiceOffer = ServiceTraits
"""An alias of `ServiceTraits`, kept for compatibility."""
