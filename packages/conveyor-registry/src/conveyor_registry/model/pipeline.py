"""The pipeline model: stages, edges and the delivery guarantee.

Both manifest forms produce the same object. The short form (`source`, `steps`, `sink`) expands to
stages named after their services, and omitted edges connect the stages in sequence. This module
validates individual parts. Checks of the pipeline as a whole (graph, predicates, delivery
guarantee) are in `validate`.
"""

from collections.abc import Mapping
from functools import cached_property
from itertools import pairwise
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, Self

from pydantic import ConfigDict, Field, WithJsonSchema, field_validator, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.canary import CanaryPolicy, ServiceVersion
from conveyor_registry.model.config_values import NestedConfig, nested_keys
from conveyor_registry.model.document import Absent, Document
from conveyor_registry.model.load_balancing import LoadBalancing
from conveyor_registry.model.name_fields import (
    NAME_SCHEMA,
    SERVICE_SCHEMA,
    Labels,
    Name,
    ServiceOrConnector,
)
from conveyor_registry.model.names import CONNECTOR_PREFIX, is_name, nearest
from conveyor_registry.model.nested_config import flatten
from conveyor_registry.model.policies import (
    BATCH_DEFAULT,
    CALL_TIMEOUT_DEFAULT_MS,
    Batch,
    BatchPolicy,
    CheckpointPolicy,
    DeadLetterPolicy,
    Delivery,
    ManifestPart,
    Miss,
    Order,
    RetryPolicy,
    Slow,
    SpillPolicy,
    WatermarkPolicy,
)
from conveyor_registry.model.problem import Path
from conveyor_registry.model.protection import (
    CircuitBreakerPolicy,
    RetryBudgetPolicy,
    SlowStartPolicy,
)
from conveyor_registry.model.rate_limit import RateLimit, RateLimitGroup
from conveyor_registry.model.scaling import AutoscalePolicy, RebalancePolicy
from conveyor_registry.model.service import ServiceDocument
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.shadow import ShadowPolicy
from conveyor_registry.model.shared_parts import one_object
from conveyor_registry.model.units import Count, DurationMs, Flag, Within

STAGES_MAX = 256
EDGES_MAX = 1_024
PARALLELISM_MAX = 1_024
PREDICATE_LENGTH_MAX = 4_096
DEAD_LETTER_AFTER_DEFAULT_MS = 600_000
MAX_OUTAGE_DEFAULT_MS = 3_600_000
SHORT_KEYS = ("source", "steps", "sink")
_KIND_KEYS = tuple((kind, kind.lower()) for kind in ServiceKind)
"""The stage key that names a service of each kind."""


DatabaseName = Annotated[
    str,
    Field(min_length=1, max_length=256),
    WithJsonSchema({"type": ["string", "number", "boolean"], "minLength": 1, "maxLength": 256}),
]
"""The name under which a service reports its database. A number does not need quotes."""


class ResolvedStage(NamedTuple):
    """A stage's effective call settings, merged with its service document and the defaults."""

    config: Mapping[str, str]
    timeout_ms: int
    batch: Batch


def _one_kind(schema: dict[str, Any]) -> None:
    """Express the rules of `Stage._check_kind` in the JSON Schema."""
    schema["oneOf"] = [
        {"required": [kind.lower()], "properties": {kind.lower(): {"not": {"type": "null"}}}}
        for kind in ServiceKind
    ]
    schema["dependentRequired"] = {
        "cache": ["lookup"],
        "miss": ["lookup"],
        "rateLimitGroup": ["rateLimit"],
        "watermark": ["source"],
        "rebalance": ["source"],
    }


def _consent(schema: dict[str, Any]) -> None:
    """Express in the JSON Schema that `slow: drop` requires `allowLoss`."""
    schema["if"] = {"required": ["slow"], "properties": {"slow": {"const": Slow.DROP.value}}}
    schema["then"] = {
        "required": ["allowLoss"],
        "properties": {"allowLoss": {"enum": [True, "true"]}},
    }


class HostMatch(ManifestPart):
    """Criteria that select the connector hosts that may run a stage."""

    labels: Labels = Field(default_factory=dict)
    """Labels that a host must have, with these values."""


class Stage(ManifestPart):
    """A pipeline step that runs one service: a source, transform, sink or lookup."""

    model_config = ConfigDict(json_schema_extra=_one_kind)

    id: Name
    """ID of the stage, unique within the pipeline. Edges, status output and dead letters refer to
    the stage by this ID.
    """
    source: ServiceOrConnector | None = None
    """Name of the source service, which reads records into the pipeline, or `connector/TYPE`."""
    transform: ServiceOrConnector | None = None
    """Name of the transform service, which receives each record and emits zero or more records, or
    `connector/TYPE`.
    """
    sink: ServiceOrConnector | None = None
    """Name of the sink service, which writes records to their destination, or `connector/TYPE`."""
    lookup: Name | None = None
    """Name of the lookup service, which is queried with each record's key. The result is added to
    the record's headers.
    """
    parallelism: Annotated[Count, Field(ge=1, le=PARALLELISM_MAX)] | None = None
    """Desired number of instances; if fewer are registered, the pipeline runs with those and
    reports the shortfall. Defaults to all registered instances, or to one for a connector and for
    a service with a static `endpoint`.
    """
    load_balancing: LoadBalancing | None = None
    """How records, keys or source partitions are divided among the instances."""
    version: ServiceVersion | None = None
    """Use only instances of the service that report this version; `""` selects those that report
    none. If unset, the stage uses every version.
    """
    canary: CanaryPolicy | None = None
    """Send a share of the records to another version of the service, and promote it or roll it
    back by its error rate and latency. Requires `version`.
    """
    match: HostMatch | None = None
    """For connectors, the hosts that may run the stage. Its labels override those of the service
    document key by key.
    """
    retry: Annotated[RetryPolicy, one_object(), Absent] = RetryPolicy()
    """Retry policy for records that the service fails to process. Does not apply to sources, which
    are retried until they can read.
    """
    circuit_breaker: CircuitBreakerPolicy | None = None
    """Stops the stage and holds its records while nearly all of them fail. Enabled by default."""
    retry_budget: RetryBudgetPolicy | None = None
    """Limits retries to a fraction of the successful records. If unset, only `retry` applies."""
    slow_start: SlowStartPolicy | None = None
    """Gives a new or recovered instance a reduced share of the records at first."""
    config: NestedConfig | None = None
    """String settings passed to the service with every call (`ctx.config` in Python), or a
    connector's settings, which may be nested. They override the `config` of the service document by
    top-level key.
    """
    timeout_ms: Annotated[DurationMs, Within("1ms", "10m")] | None = None
    """Timeout of a single-record call, doubled for a batch; a call that times out is retried (does
    not apply to sources). Defaults to the service document's timeout, then the service's own, then
    30s.
    """
    batch: BatchPolicy | None = None
    """Size limits of one call, which override those of the service document. Does not apply to
    sources.
    """
    rate_limit: RateLimit | None = None
    """Maximum rate at which all instances together receive records, including retries, such as
    `40/s` or `100/15m`; `10 batches/s` counts batches instead. Not allowed in sources.
    """
    rate_limit_group: RateLimitGroup | None = None
    """Name under which stages of any pipeline in the namespace share one `rateLimit`. If their
    rates differ, the lowest applies.
    """
    shadow: ShadowPolicy | None = None
    """For stateless transforms, another version that receives copies of the records, for `conveyor
    compare`. Requires `version`.
    """
    cache_ms: Annotated[DurationMs, Within("0ms", "1d")] | None = None
    """For lookups, how long a result is reused for later records with the same key. If unset,
    results are not cached between calls.
    """
    miss: Miss | None = None
    """For lookups, what to do with a record whose key has no value. `pass` (the default) forwards
    it unchanged, `retry` treats the miss as a failure and retries, and `dead-letter` dead-letters
    it immediately.
    """
    watermark: WatermarkPolicy | None = None
    """For sources, how the watermark is derived from the event times of the records."""
    autoscale: AutoscalePolicy | None = None
    """Publish the number of replicas that the stage needs, for KEDA or another autoscaler. Not
    allowed in sources.
    """
    rebalance: RebalancePolicy | None = None
    """For sources, limits on moving partitions between healthy instances."""
    abandon_database: DatabaseName | None = None
    """With `exactly-once`, the name of a database that the stage should stop waiting for, as shown
    in the pipeline's status. The stage continues with another database and loses the state and
    deduplication records stored in the abandoned one.
    """
    renamed_from: Name | None = None
    """Previous `id` of the stage, whose state, positions, deduplication records and dead letters
    are carried over. You can remove the key once the change is applied.
    """

    @model_validator(mode="after")
    def _check_kind(self) -> Self:
        named = [kind for kind, key in _KIND_KEYS if getattr(self, key) is not None]
        if len(named) != 1:
            raise PydanticCustomError(
                "stage",
                "a stage must have exactly one of source, transform, sink or lookup; this one "
                "has {named}",
                {"named": " and ".join(kind.lower() for kind in named) or "none"},
            )
        if named[0] is not ServiceKind.LOOKUP and (self.cache_ms, self.miss) != (None, None):
            raise PydanticCustomError("stage", "cache and miss are allowed only in lookup stages")
        if named[0] is not ServiceKind.SOURCE and self.watermark is not None:
            raise PydanticCustomError("stage", "watermark is allowed only in source stages")
        if named[0] is ServiceKind.SOURCE and self.rate_limit is not None:
            raise PydanticCustomError(
                "stage",
                "a source cannot have a rateLimit; set it on the next stage, whose backpressure "
                "slows the source",
            )
        if self.rate_limit_group is not None and self.rate_limit is None:
            raise PydanticCustomError(
                "stage",
                "rateLimitGroup needs the group's rate in this stage too, as in rateLimit: 40/s",
            )
        if named[0] is not ServiceKind.SOURCE and self.rebalance is not None:
            raise PydanticCustomError("stage", "rebalance is allowed only in source stages")
        if named[0] is ServiceKind.SOURCE and self.autoscale is not None:
            raise PydanticCustomError(
                "stage", "a source cannot have autoscale; set it on the stages downstream"
            )
        if named[0] is ServiceKind.SOURCE and (
            self.circuit_breaker or self.retry_budget or self.slow_start
        ):
            raise PydanticCustomError(
                "stage",
                "circuitBreaker, retryBudget and slowStart do not apply to sources; set them on "
                "the stage that receives the records",
            )
        # Prefill the cached properties `kind` and `service`, since both are known here.
        vars(self).update(kind=named[0], service=getattr(self, named[0].lower()))
        return self

    @cached_property
    def kind(self) -> ServiceKind:
        """The kind of the stage's service."""
        return next(kind for kind, key in _KIND_KEYS if getattr(self, key) is not None)

    @cached_property
    def service(self) -> str:
        """The name of the service that runs the stage, or `connector/TYPE`."""
        name: str = getattr(self, self.kind.lower())
        return name

    def connector(self, document: ServiceDocument | None = None) -> str | None:
        """Return the type of the stage's connector, or None if it runs an ordinary service."""
        if self.service.startswith(CONNECTOR_PREFIX):
            return self.service.removeprefix(CONNECTOR_PREFIX)
        return None if document is None else document.spec.connector

    @property
    def breaker(self) -> CircuitBreakerPolicy | None:
        """The effective circuit breaker, or None if it is disabled."""
        policy = self.circuit_breaker or CircuitBreakerPolicy()
        return policy if policy.enabled else None

    @property
    def on_miss(self) -> Miss:
        """The effective `miss` policy of a lookup stage."""
        return self.miss or Miss.PASS

    def resolved(self, document: ServiceDocument | None = None) -> ResolvedStage:
        """Return the effective configuration, timeout and batch limits.

        The stage overrides the service document, which overrides the defaults. A connector's
        configuration is flattened.
        """
        config, timeout_ms, batch = {}, CALL_TIMEOUT_DEFAULT_MS, BATCH_DEFAULT
        if document is not None:
            spec = document.spec
            config = dict(spec.config)
            timeout_ms = timeout_ms if spec.timeout_ms is None else spec.timeout_ms
            batch = batch if spec.batch is None else spec.batch.over(batch)
        config.update(self.config or {})
        if self.connector(document) or nested_keys(config):
            config = flatten(config)
        return ResolvedStage(
            config=config,
            timeout_ms=timeout_ms if self.timeout_ms is None else self.timeout_ms,
            batch=batch if self.batch is None else self.batch.over(batch),
        )


class Edge(ManifestPart):
    """A connection from one stage to another. Each pair of stages has at most one edge."""

    model_config = ConfigDict(json_schema_extra=_consent)

    from_stage: Annotated[Name, Field(alias="from")]
    """ID of the upstream stage."""
    to_stage: Annotated[Name, Field(alias="to")]
    """ID of the downstream stage."""
    when: Annotated[str, Field(min_length=1, max_length=PREDICATE_LENGTH_MAX)] | None = None
    """Condition that selects the records for this edge, such as `type == "order" &&
    headers["region"] != "eu"`, or a CEL expression prefixed with `cel:`. If unset, the edge carries
    all records.
    """
    order: Order = Order.NONE
    """Ordering guarantee of the edge. With `none`, any instance may receive any record; with `key`
    or `partition`, records with the same key or source partition go to one instance in order.
    """
    slow: Slow = Slow.BLOCK
    """What to do when the downstream stage cannot keep up. `block` applies backpressure, `spill`
    buffers records on disk, `dead-letter` dead-letters them, and `drop` discards them.
    """
    spill: SpillPolicy | None = None
    """Disk limit for `slow: spill`."""
    dead_letter_after_ms: Annotated[DurationMs, Within("1s", "7d")] | None = None
    """With `slow: dead-letter`, how long a record may remain on the edge before it is
    dead-lettered. Defaults to 10m.
    """
    allow_loss: Flag = False
    """Confirm that this edge may lose records. Required for `slow: drop`."""

    @property
    def id(self) -> str:
        """The ID `from->to`, which is unique within the pipeline."""
        return f"{self.from_stage}->{self.to_stage}"

    @property
    def spill_bytes_max(self) -> int:
        """The maximum number of bytes to spill when `slow` is `spill`."""
        return (self.spill or SpillPolicy()).bytes

    @property
    def wait_timeout_ms(self) -> int:
        """How long a record may wait for its consumer when `slow` is `dead-letter`."""
        after = self.dead_letter_after_ms
        return DEAD_LETTER_AFTER_DEFAULT_MS if after is None else after

    @property
    def patience_ms(self) -> int:
        """An alias of `wait_timeout_ms`, kept for compatibility."""
        return self.wait_timeout_ms


def _both_forms(schema: dict[str, Any]) -> None:
    """Add the short form, optional edges and the size limits to the JSON Schema."""
    schema["properties"] |= {
        "source": SERVICE_SCHEMA
        | {"description": "In the short form, the name of the source service."},
        "steps": {
            "type": ["array", "null"],
            "items": SERVICE_SCHEMA,
            "description": (
                "In the short form, the names of the transforms between the source and the "
                "sink, in order."
            ),
        },
        "sink": SERVICE_SCHEMA
        | {"description": "In the short form, the name of the sink service."},
        "renamedFrom": {
            "type": ["object", "null"],
            "additionalProperties": NAME_SCHEMA,
            "description": (
                "In the short form, a mapping from the new name of each renamed source, step "
                "or sink to its previous name."
            ),
        },
    }
    schema["properties"]["stages"] |= {"minItems": 1, "maxItems": STAGES_MAX}
    schema["properties"]["edges"] |= {"type": ["array", "null"], "maxItems": EDGES_MAX}
    del schema["required"]
    schema["oneOf"] = [
        {
            "required": ["stages"],
            "not": {"anyOf": [{"required": [key]} for key in (*SHORT_KEYS, "renamedFrom")]},
        },
        {
            "required": ["source", "sink"],
            "not": {"anyOf": [{"required": ["stages"]}, {"required": ["edges"]}]},
        },
    ]


class PipelineSpec(ManifestPart):
    """The stages, edges and policies of a pipeline.

    A new key must be optional and default to `None`. Any other default would change the digest of
    every existing pipeline.
    """

    model_config = ConfigDict(json_schema_extra=_both_forms)
    short_keys: ClassVar[tuple[str, ...]] = SHORT_KEYS
    """Keys that users may write, but that are expanded before field validation."""

    delivery: Delivery = Delivery.AT_LEAST_ONCE
    """Delivery guarantee: with `at-least-once`, records may be redelivered after a failure;
    `effectively-once` makes redelivery harmless by requiring stable source offsets and idempotent
    sinks. With `exactly-once`, sinks commit each record together with a deduplication record and
    never write it twice.
    """
    max_outage_ms: Annotated[DurationMs, Within("1s", "365d")] | None = None
    """With `exactly-once`, the longest outage of a sink or its destination from which the pipeline
    must recover automatically (default 1h). A two-phase commit destination must retain prepared
    transactions for longer than this.
    """
    enabled: Flag = True
    """Set to `false` to drain and pause the pipeline. When enabled again, it resumes from its
    committed positions.
    """
    stages: tuple[Annotated[Stage, one_object()], ...]
    """The 1 to 256 stages of the pipeline, including at least one source and one sink."""
    edges: tuple[Annotated[Edge, one_object()], ...]
    """Up to 1024 connections between stages. If omitted, each stage is connected to the next one in
    the list.
    """
    dead_letters: Annotated[DeadLetterPolicy, Absent] = DeadLetterPolicy()
    """Retention time and disk limit for dead letters."""
    checkpoints: CheckpointPolicy | None = None
    """Schedule on which the cluster saves the pipeline's positions and state. If unset, checkpoints
    are taken only on request.
    """

    @field_validator("stages")
    @classmethod
    def _check_stages(cls, stages: tuple[Stage, ...]) -> tuple[Stage, ...]:
        if not 1 <= len(stages) <= STAGES_MAX:
            raise ValueError(f"a pipeline must have 1 to {STAGES_MAX} stages, not {len(stages)}")
        return stages

    @field_validator("edges")
    @classmethod
    def _check_edges(cls, edges: tuple[Edge, ...]) -> tuple[Edge, ...]:
        if len(edges) > EDGES_MAX:
            raise ValueError(f"a pipeline can have at most {EDGES_MAX} edges, not {len(edges)}")
        return edges

    @model_validator(mode="before")
    @classmethod
    def _expand(cls, data: Any) -> Any:
        return expand(data)


class Pipeline(Document):
    """A document of kind Pipeline."""

    kind: Literal["Pipeline"]
    """Kind of the document."""
    spec: PipelineSpec
    """Definition of the pipeline: either `stages` and `edges`, or the short form with `source`,
    `steps` and `sink`.
    """

    @property
    def stages(self) -> tuple[Stage, ...]:
        """The stages, in document order."""
        return self.spec.stages

    @property
    def edges(self) -> tuple[Edge, ...]:
        """The edges, in document order."""
        return self.spec.edges

    @property
    def delivery(self) -> Delivery:
        """The delivery guarantee."""
        return self.spec.delivery

    @property
    def max_outage_ms(self) -> int:
        """The longest outage, in milliseconds, that an exactly-once pipeline must survive."""
        return self.spec.max_outage_ms or MAX_OUTAGE_DEFAULT_MS

    @property
    def enabled(self) -> bool:
        """Whether the pipeline should run."""
        return self.spec.enabled

    def stage(self, stage_id: str) -> Stage:
        """Return the stage with the given ID.

        Raises:
            KeyError: The pipeline has no such stage.
        """
        for stage in self.spec.stages:
            if stage.id == stage_id:
                return stage
        raise KeyError(stage_id)


def expand(spec: Any) -> Any:
    """Expand the short form and the default edges in the plain data of a spec."""
    if not isinstance(spec, dict):
        return spec
    spec = dict(spec)
    if is_short(spec):
        _write_out(spec)
    elif "renamedFrom" in spec:
        raise PydanticCustomError(
            "short_form", "in a pipeline with stages, put renamedFrom in the renamed stage"
        )
    stages = spec.get("stages")
    if spec.get("edges") is None:
        spec["edges"] = []
        ids = [_id_of(stage) for stage in stages] if isinstance(stages, list | tuple) else []
        if all(isinstance(stage, str) and is_name(stage) for stage in ids):
            spec["edges"] = [{"from": a, "to": b} for a, b in pairwise(ids)]
    return spec


def is_short(spec: Any) -> bool:
    """Return whether the plain data of a spec uses the short form."""
    return isinstance(spec, dict) and any(key in spec for key in SHORT_KEYS)


def _write_out(spec: dict[str, Any]) -> None:
    if "stages" in spec or "edges" in spec:
        raise PydanticCustomError(
            "short_form", "use either stages and edges, or source, steps and sink, but not both"
        )
    missing = [key for key in ("source", "sink") if spec.get(key) is None]
    if missing:
        raise PydanticCustomError(
            "short_form",
            "the short form (source, steps, sink) has no {missing}{hint}",
            {"missing": " and no ".join(missing), "hint": _misspelt(missing, spec)},
        )
    source, steps, sink = (spec.pop(key, None) for key in SHORT_KEYS)
    steps = [] if steps is None else steps
    if not isinstance(steps, list | tuple):
        raise PydanticCustomError("short_form", "steps must be a list of transform names")
    spec["stages"] = [
        {"id": _short_id(source), "source": source},
        *({"id": _short_id(step), "transform": step} for step in steps),
        {"id": _short_id(sink), "sink": sink},
    ]
    _write_out_renames(spec["stages"], spec.pop("renamedFrom", None))


def _short_id(service: Any) -> Any:
    return service.removeprefix(CONNECTOR_PREFIX) if isinstance(service, str) else service


def _write_out_renames(stages: list[dict[str, Any]], renames: Any) -> None:
    if renames is None:
        return
    if not isinstance(renames, dict):
        raise PydanticCustomError(
            "short_form", "in the short form, renamedFrom must be a mapping: {new-name: old-name}"
        )
    for new, old in renames.items():
        stage = next((one for one in stages if one["id"] == new), None)
        if stage is None:
            raise PydanticCustomError(
                "short_form",
                "renamedFrom has the key {key}, which is not the source, a step or the sink; write "
                "new-name: old-name",
                {"key": repr(new)},
            )
        stage["renamedFrom"] = old


def _misspelt(missing: list[str], spec: dict[str, Any]) -> str:
    others = [key for key in spec if isinstance(key, str) and key not in SHORT_KEYS]
    close = [nearest(key, others) for key in missing]
    return "".join(f"; is {key!r} a misspelling?" for key in close if key is not None)


def _id_of(stage: Any) -> Any:
    return (
        stage.id
        if isinstance(stage, Stage)
        else stage.get("id")
        if isinstance(stage, dict)
        else None
    )


def as_written(path: Path, spec: Any) -> Path:
    """Map a path in the expanded spec back to the short form, if the user wrote that."""
    if not is_short(spec) or path[:2] != ("spec", "stages") or len(path) < 3:
        return path
    steps = spec.get("steps") or ()
    index = path[2]
    if index == 0:
        return ("spec", "source")
    if isinstance(index, int) and index <= len(steps):
        return ("spec", "steps", index - 1)
    return ("spec", "sink")
