"""A pipeline: stages, edges between them, and what it promises about records.

Both spellings of a manifest end here in the same object: the short form
(``source``, ``steps``, ``sink``) is expanded to stages named after their services, and absent
edges become a straight line. This module holds what a single document can be wrong about by
itself in its parts; what concerns the whole (graph, predicates, promises) is in ``validate``.
"""

from collections.abc import Mapping
from functools import cached_property
from itertools import pairwise
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, Self

from pydantic import ConfigDict, Field, WithJsonSchema, field_validator, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.document import Absent, Config, Document
from conveyor_registry.model.name_fields import NAME_SCHEMA, Name
from conveyor_registry.model.names import is_name, nearest
from conveyor_registry.model.policies import (
    BATCH_DEFAULT,
    CALL_TIMEOUT_DEFAULT_MS,
    Batch,
    BatchPolicy,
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
from conveyor_registry.model.service import ServiceDocument
from conveyor_registry.model.service_kind import ServiceKind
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
"""By which key a stage names a service of each kind."""


DatabaseName = Annotated[
    str,
    Field(min_length=1, max_length=256),
    WithJsonSchema({"type": ["string", "number", "boolean"], "minLength": 1, "maxLength": 256}),
]
"""What a service calls its database; a number needs no quotes."""


class ResolvedStage(NamedTuple):
    """What a stage's calls use, after its document and the defaults have filled the gaps."""

    config: Mapping[str, str]
    timeout_ms: int
    batch: Batch


def _one_kind(schema: dict[str, Any]) -> None:
    """Tell the schema what ``Stage._check_kind`` checks."""
    schema["oneOf"] = [
        {"required": [kind.lower()], "properties": {kind.lower(): {"not": {"type": "null"}}}}
        for kind in ServiceKind
    ]
    schema["dependentRequired"] = {
        "cache": ["lookup"],
        "miss": ["lookup"],
        "watermark": ["source"],
    }


def _consent(schema: dict[str, Any]) -> None:
    """Tell the schema that an edge drops records only with consent."""
    schema["if"] = {"required": ["slow"], "properties": {"slow": {"const": Slow.DROP.value}}}
    schema["then"] = {
        "required": ["allowLoss"],
        "properties": {"allowLoss": {"enum": [True, "true"]}},
    }


class Stage(ManifestPart):
    """A node of a pipeline: one service, named by exactly one of the four kinds."""

    model_config = ConfigDict(json_schema_extra=_one_kind)

    id: Name
    """The stage's name, unique in the pipeline; edges, status and dead letters use it."""
    source: Name | None = None
    """The source that brings records here."""
    transform: Name | None = None
    """The transform that is given each record and returns any number."""
    sink: Name | None = None
    """The sink that writes the records; they end here."""
    lookup: Name | None = None
    """The lookup that is asked for each record's key; what it finds is added to the record's
    headers."""
    parallelism: Annotated[Count, Field(ge=1, le=PARALLELISM_MAX)] | None = None
    """Instances that are wanted. Without it: all that are registered, or one if the service has a
    static `endpoint`. With fewer registered the pipeline runs and says so."""
    retry: Annotated[RetryPolicy, one_object(), Absent] = RetryPolicy()
    """What happens to records that the service fails on. Not for sources, which are asked again
    until they can read."""
    config: Config | None = None
    """Texts that the service is given with every call (`ctx.config` in Python), over those of its
    document."""
    timeout_ms: Annotated[DurationMs, Within("1ms", "10m")] | None = None
    """How long a call with one record may take before it has failed and is tried again; one with
    several has twice the time. Without it: the document's, else what the service says of itself,
    else 30s. Not for sources."""
    batch: BatchPolicy | None = None
    """How much one call carries, over what the service's document says. Not for sources."""
    cache_ms: Annotated[DurationMs, Within("0ms", "1d")] | None = None
    """Of a lookup: how long an answer is used for later records with the same key. Without it each
    call asks anew."""
    miss: Miss | None = None
    """Of a lookup: what happens to a record whose key has no value. `pass` (as without it): it goes
    on as it is. `retry`: it is tried again as after a failure. `dead-letter`: it becomes one at
    once."""
    watermark: WatermarkPolicy | None = None
    """Of a source: what is expected of the event times of its records."""
    abandon_database: DatabaseName | None = None
    """With `exactly-once`: the database that the stage waits for, by the name in the pipeline's
    status. The stage goes on with another one, without what it remembered and had noted there."""
    renamed_from: Name | None = None
    """The stage's previous `id`. Its state, positions, deduplication records and dead letters are
    carried over. You can remove the key once the change is applied."""

    @model_validator(mode="after")
    def _check_kind(self) -> Self:
        named = [kind for kind, key in _KIND_KEYS if getattr(self, key) is not None]
        if len(named) != 1:
            raise PydanticCustomError(
                "stage",
                "a stage names exactly one of source, transform, sink or lookup; this one names "
                "{named}",
                {"named": " and ".join(kind.lower() for kind in named) or "none"},
            )
        if named[0] is not ServiceKind.LOOKUP and (self.cache_ms, self.miss) != (None, None):
            raise PydanticCustomError("stage", "cache and miss belong to lookup stages")
        if named[0] is not ServiceKind.SOURCE and self.watermark is not None:
            raise PydanticCustomError("stage", "watermark belongs to source stages")
        # What `kind` and `service` would find out when they are first asked.
        vars(self).update(kind=named[0], service=getattr(self, named[0].lower()))
        return self

    @cached_property
    def kind(self) -> ServiceKind:
        """Which of the four kinds the stage names."""
        return next(kind for kind, key in _KIND_KEYS if getattr(self, key) is not None)

    @cached_property
    def service(self) -> str:
        """The name of the service that runs the stage."""
        name: str = getattr(self, self.kind.lower())
        return name

    @property
    def on_miss(self) -> Miss:
        """What happens to a record without a value (lookup stages)."""
        return self.miss or Miss.PASS

    def resolved(self, document: ServiceDocument | None = None) -> ResolvedStage:
        """Configuration, timeout and batch: the stage over the document over the defaults."""
        config, timeout_ms, batch = {}, CALL_TIMEOUT_DEFAULT_MS, BATCH_DEFAULT
        if document is not None:
            spec = document.spec
            config = dict(spec.config)
            timeout_ms = timeout_ms if spec.timeout_ms is None else spec.timeout_ms
            batch = batch if spec.batch is None else spec.batch.over(batch)
        config.update(self.config or {})
        return ResolvedStage(
            config=config,
            timeout_ms=timeout_ms if self.timeout_ms is None else self.timeout_ms,
            batch=batch if self.batch is None else self.batch.over(batch),
        )


class Edge(ManifestPart):
    """An arrow from one stage to another; at most one for each pair."""

    model_config = ConfigDict(json_schema_extra=_consent)

    from_stage: Annotated[Name, Field(alias="from")]
    """The id of the stage that sends."""
    to_stage: Annotated[Name, Field(alias="to")]
    """The id of the stage that receives."""
    when: Annotated[str, Field(min_length=1, max_length=PREDICATE_LENGTH_MAX)] | None = None
    """Which records the edge takes, such as `type == "order" && headers["region"] != "eu"`; without
    it all of them. After `cel:` an expression in CEL."""
    order: Order = Order.NONE
    """What order is kept. `none`: any instance takes the next records. `key`: records with equal
    keys go to one instance, one after another. `partition`: so do those of one source partition."""
    slow: Slow = Slow.BLOCK
    """What happens when the consumer does not keep up. `block`: the producer waits. `spill`:
    records wait on disk. `dead-letter`: they become dead letters. `drop`: they are lost."""
    spill: SpillPolicy | None = None
    """Bounds of `slow: spill`."""
    dead_letter_after_ms: Annotated[DurationMs, Within("1s", "7d")] | None = None
    """With `slow: dead-letter`: how long a record may be on the edge before it becomes one; 10m
    without it."""
    allow_loss: Flag = False
    """Consent that `slow: drop` needs."""

    @property
    def id(self) -> str:
        """``from->to``: unique within the pipeline."""
        return f"{self.from_stage}->{self.to_stage}"

    @property
    def spill_bytes_max(self) -> int:
        """How much may be spilled when ``slow`` is ``spill``."""
        return (self.spill or SpillPolicy()).bytes

    @property
    def patience_ms(self) -> int:
        """How long a record waits for its consumer when ``slow`` is ``dead-letter``."""
        after = self.dead_letter_after_ms
        return DEAD_LETTER_AFTER_DEFAULT_MS if after is None else after


def _both_forms(schema: dict[str, Any]) -> None:
    """Tell the schema of the short form, of edges left out, and of what is refused anyway."""
    schema["properties"] |= {
        "source": NAME_SCHEMA
        | {"description": "Short form: the source that the stages begin with."},
        "steps": {
            "type": ["array", "null"],
            "items": NAME_SCHEMA,
            "description": "Short form: transforms between source and sink, in their order.",
        },
        "sink": NAME_SCHEMA | {"description": "Short form: the sink that the stages end with."},
        "renamedFrom": {
            "type": ["object", "null"],
            "additionalProperties": NAME_SCHEMA,
            "description": "Short form: the previous name of each renamed source, step or sink, by "
            "its new name.",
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
    """What a pipeline is made of.

    A new key is optional and `None`: any other default changes the digest of every pipeline.
    """

    model_config = ConfigDict(json_schema_extra=_both_forms)
    short_keys: ClassVar[tuple[str, ...]] = SHORT_KEYS
    """Keys that are written out before the fields are looked at, yet known to an author."""

    delivery: Delivery = Delivery.AT_LEAST_ONCE
    """`at-least-once`: a record may come again after a failure. `effectively-once`: its effect does
    not, because sources and sinks declare what that needs. `exactly-once`: sinks commit it
    together with the note that it is written, and write no record again."""
    max_outage_ms: Annotated[DurationMs, Within("1s", "365d")] | None = None
    """With `exactly-once`: the longest outage of a sink or its target after which the pipeline is
    to go on by itself; 1h without it. A target that commits in two phases has to keep what is
    prepared for longer."""
    enabled: Flag = True
    """With `false` the pipeline drains and stops. It goes on from its positions when it is enabled
    again."""
    stages: tuple[Annotated[Stage, one_object()], ...]
    """The nodes, 1 to 256: at least a source and a sink."""
    edges: tuple[Annotated[Edge, one_object()], ...]
    """The arrows between stages, at most 1024. Without them each stage leads to the next."""
    dead_letters: Annotated[DeadLetterPolicy, Absent] = DeadLetterPolicy()
    """How long and how many dead letters are kept."""

    @field_validator("stages")
    @classmethod
    def _check_stages(cls, stages: tuple[Stage, ...]) -> tuple[Stage, ...]:
        if not 1 <= len(stages) <= STAGES_MAX:
            raise ValueError(f"a pipeline has 1 to {STAGES_MAX} stages, not {len(stages)}")
        return stages

    @field_validator("edges")
    @classmethod
    def _check_edges(cls, edges: tuple[Edge, ...]) -> tuple[Edge, ...]:
        if len(edges) > EDGES_MAX:
            raise ValueError(f"a pipeline has at most {EDGES_MAX} edges, not {len(edges)}")
        return edges

    @model_validator(mode="before")
    @classmethod
    def _expand(cls, data: Any) -> Any:
        return expand(data)


class Pipeline(Document):
    """A document of kind Pipeline."""

    kind: Literal["Pipeline"]
    """The document declares a pipeline."""
    spec: PipelineSpec
    """Stages and edges, or the short form: `source`, `steps` and `sink`."""

    @property
    def stages(self) -> tuple[Stage, ...]:
        """The stages, in the document's order."""
        return self.spec.stages

    @property
    def edges(self) -> tuple[Edge, ...]:
        """The edges, in the document's order."""
        return self.spec.edges

    @property
    def delivery(self) -> Delivery:
        """What the pipeline promises."""
        return self.spec.delivery

    @property
    def max_outage_ms(self) -> int:
        """The longest outage that an exactly-once pipeline is to survive."""
        return self.spec.max_outage_ms or MAX_OUTAGE_DEFAULT_MS

    @property
    def enabled(self) -> bool:
        """Whether the pipeline is wanted to run."""
        return self.spec.enabled

    def stage(self, stage_id: str) -> Stage:
        """The stage with this id.

        Raises:
            KeyError: there is none.
        """
        for stage in self.spec.stages:
            if stage.id == stage_id:
                return stage
        raise KeyError(stage_id)


def expand(spec: Any) -> Any:
    """The long form of a spec's plain data: short form written out, straight line drawn."""
    if not isinstance(spec, dict):
        return spec
    spec = dict(spec)
    if is_short(spec):
        _write_out(spec)
    elif "renamedFrom" in spec:
        raise PydanticCustomError("short_form", "with stages, write renamedFrom in the stage")
    stages = spec.get("stages")
    if spec.get("edges") is None:
        spec["edges"] = []
        ids = [_id_of(stage) for stage in stages] if isinstance(stages, list | tuple) else []
        if all(isinstance(stage, str) and is_name(stage) for stage in ids):
            spec["edges"] = [{"from": a, "to": b} for a, b in pairwise(ids)]
    return spec


def is_short(spec: Any) -> bool:
    """Whether plain data are a spec in the short form."""
    return isinstance(spec, dict) and any(key in spec for key in SHORT_KEYS)


def _write_out(spec: dict[str, Any]) -> None:
    if "stages" in spec or "edges" in spec:
        raise PydanticCustomError(
            "short_form", "write either stages and edges, or source, steps and sink; not both"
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
        raise PydanticCustomError("short_form", "steps is a list of names of transforms")
    spec["stages"] = [
        {"id": source, "source": source},
        *({"id": step, "transform": step} for step in steps),
        {"id": sink, "sink": sink},
    ]
    _write_out_renames(spec["stages"], spec.pop("renamedFrom", None))


def _write_out_renames(stages: list[dict[str, Any]], renames: Any) -> None:
    if renames is None:
        return
    if not isinstance(renames, dict):
        raise PydanticCustomError(
            "short_form", "in the short form, renamedFrom is a mapping: {new-name: old-name}"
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
    return "".join(f"; is {key!r} meant to be it?" for key in close if key is not None)


def _id_of(stage: Any) -> Any:
    return (
        stage.id
        if isinstance(stage, Stage)
        else stage.get("id")
        if isinstance(stage, dict)
        else None
    )


def as_written(path: Path, spec: Any) -> Path:
    """A problem's path in terms of what the author wrote, where that was the short form."""
    if not is_short(spec) or path[:2] != ("spec", "stages") or len(path) < 3:
        return path
    steps = spec.get("steps") or ()
    index = path[2]
    if index == 0:
        return ("spec", "source")
    if isinstance(index, int) and index <= len(steps):
        return ("spec", "steps", index - 1)
    return ("spec", "sink")
