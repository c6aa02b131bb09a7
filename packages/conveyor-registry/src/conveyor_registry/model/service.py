"""Documents of services, and what a registered service offers.

A document is optional: a pipeline may name any registered service. It adds what the service cannot
say itself (configuration, limits), pins an address, or binds a foreign service that has no
``ServiceInfo`` and therefore cannot describe itself.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Literal, NamedTuple, Self

from pydantic import AfterValidator, Field, WithJsonSchema, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.document import Absent, Config, Document
from conveyor_registry.model.name_fields import Endpoint, Labels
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
            "{text} is not the full name of a gRPC service, such as acme.Enricher",
            {"text": f"{text[:80]!r}"},
        )
    return text


def _check_partitions(names: tuple[str, ...]) -> tuple[str, ...]:
    if not 1 <= len(names) <= PARTITIONS_MAX:
        raise PydanticCustomError(
            "partitions", "between 1 and {max} partitions are needed", {"max": PARTITIONS_MAX}
        )
    if len(set(names)) != len(names):
        raise PydanticCustomError("partitions", "a partition is named twice")
    if any(not 1 <= len(name) <= PARTITION_LENGTH_MAX for name in names):
        raise PydanticCustomError("partitions", "a partition's name has 1 to 253 characters")
    return names


GrpcService = Annotated[
    str,
    AfterValidator(_check_grpc_service),
    WithJsonSchema({"type": "string", "pattern": f"^{_GRPC_SERVICE.pattern}$"}),
]
"""The full name of a gRPC service."""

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
"""Distinct names of partitions; numbers need no quotes."""


SecretReference = Annotated[
    str,
    AfterValidator(check_reference),
    WithJsonSchema({"type": "string", "pattern": r"^\$\{(env|file):[^{}]+\}$"}),
]
"""``${env:NAME}`` or ``${file:NAME}``."""

_SERVER_NAME = r"^[A-Za-z0-9.-]{0,190}[A-Za-z][A-Za-z0-9.-]{0,62}$"


def _check_server_name(text: str) -> str:
    if re.fullmatch(_SERVER_NAME, text) is None:
        raise ValueError(f"{text[:80]!r} is no DNS name, such as prices.example.com")
    return text


ServerName = Annotated[
    str,
    AfterValidator(_check_server_name),
    WithJsonSchema({"type": "string", "pattern": _SERVER_NAME}),
]
"""A DNS name in a certificate."""


class ServiceTls(ManifestPart):
    """How the service at an `endpoint` proves who it is, and its callers who they are."""

    ca: SecretReference | None = None
    """Reference to the authorities that are believed, as PEM. Without it: the public ones."""
    server_name: ServerName | None = None
    """The name that the service's certificate must have. Without it: the host of `endpoint`."""
    certificate: SecretReference | None = None
    """Reference to a certificate that sidecars show to the service, as PEM. Needs `key`."""
    key: SecretReference | None = None
    """Reference to its key, as PEM."""


class Match(ManifestPart):
    """How a process is recognised as this service; all given keys must hold."""

    port: Annotated[Count, Field(ge=1, le=65_535)] | None = None
    """The port that it listens on."""
    grpc_service: GrpcService | None = None
    """Full name of a gRPC service that its reflection lists, such as `acme.Enricher`. Calls go to
    `conveyor.service.v1` all the same."""
    labels: Labels = Field(default_factory=dict)
    """Labels that the service gives itself in `Describe`, with these values."""


class Declares(ManifestPart):
    """What a service without ``ServiceInfo`` promises."""

    idempotent: Flag = False
    """Of a sink: a record written twice with the same lineage has one effect. `effectively-once`
    needs it."""
    transactional: Flag | None = None
    """Of a sink: it commits records together with the note that they are written, and writes none
    again. `exactly-once` needs it."""
    prepared_timeout_ms: Annotated[DurationMs, Within("1ms", "365d")] | None = None
    """Of a sink that commits in two phases: after so long its target gives up what is prepared.
    Without it: never. `exactly-once` needs more than the pipeline's `maxOutage`."""
    stable_offsets: Flag = False
    """Of a source: positions are integers that grow and name the same record at every replay.
    `effectively-once` needs it."""
    bounded: Flag = False
    """Of a source: it comes to an end, and its pipeline is then completed."""
    partitions: Partitions = ("0",)
    """Of a source: the names of its partitions, 1 to 10000, which its instances share."""


class ServiceSpec(ManifestPart):
    """What a service document adds."""

    match: Match | None = None
    """How a registered process is recognised as this service; all that is given must hold. Without
    it: by its kind and by the name in its `Describe`."""
    declares: Declares | None = None
    """What a service without `ServiceInfo` promises. Where a service describes itself, its own word
    holds."""
    endpoint: Endpoint | None = None
    """`host:port` of a service that no sidecar finds. Any sidecar of the namespace calls it, and
    `match` is not looked at."""
    tls: ServiceTls | None = None
    """The `endpoint` is called over TLS; `{}` is enough for a certificate of a public authority.
    Without it records and secrets travel in the clear."""
    token: SecretReference | None = None
    """Reference to a token that every call to the `endpoint` has as `authorization: Bearer`. Beyond
    loopback it needs `tls`."""
    config: Config = Field(default_factory=dict)
    """Texts that the service is given with every call (`ctx.config` in Python): at most 256 with
    64 Ki characters in all. A stage adds to them and overrides them key by key."""
    timeout_ms: Annotated[DurationMs, Within("1ms", "10m")] | None = None
    """How long a call with one record may take before it has failed; one with several has twice the
    time. Without it: what the service says of itself, else 30s. A stage may override it."""
    batch: BatchPolicy | None = None
    """How much one call carries. A stage overrides it key by key."""


class ServiceDocument(Document):
    """A document of kind Source, Transform, Sink or Lookup."""

    kind: Literal["Source", "Transform", "Sink", "Lookup"]
    """What the service does with records: bring them, change them, write them, or find values for
    them."""
    spec: Annotated[ServiceSpec, Absent] = ServiceSpec()
    """What the document adds to what the service says of itself."""

    @property
    def service_kind(self) -> ServiceKind:
        """The kind as an enumeration."""
        return ServiceKind(self.kind)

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
        """What the document declares, or None when it leaves that to the service."""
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
    """What a registered service says about itself, as far as validation and planning ask."""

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
"""Alias of `ServiceTraits`, for programs that know it by this name."""
