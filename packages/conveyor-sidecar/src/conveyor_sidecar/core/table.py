"""The engine's routing table: plain, immutable and self-contained.

The routers agree on pipelines and assignments. The shell converts its sidecar's table to these
dataclasses and passes them to the engine in one event, and the engine applies the differences in
one step. Nothing here is mutable or looked up elsewhere, so a logged table explains every decision
made under it.

All fencing in the data plane rests on two kinds of term:

- An **instance** (pipeline, stage, index) runs under an assignment **term**. A higher term means a
  new owner.
- A source **partition** has its own term. Positions are committed under it, and a commit under an
  older term is rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from conveyor_registry.model.load_balancing import LoadBalancing
from conveyor_registry.model.protection import CircuitBreakerPolicy, RetryBudgetPolicy
from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.stage.quarantine import Quarantine


class StageKind(Enum):
    """The kind of a stage."""

    SOURCE = "source"
    TRANSFORM = "transform"
    SINK = "sink"


class TableOutput(Enum):
    """What a source or transform emits for a table."""

    ROWS = "rows"
    WHOLE = "whole"
    BY_KEY = "by-key"


class CutPlan(NamedTuple):
    """How a source partition's rows are cut into tables; see `core/source/cuts.py`.

    Attributes:
        ranges: The first and end offset of each multi-row table, in order.
        horizon: Every other row below this offset is a table of its own. 0 if there is no plan.
    """

    ranges: tuple[tuple[int, int], ...] = ()
    horizon: int = 0


NO_CUTS = CutPlan()


class InstanceKey(NamedTuple):
    """Identifies a stage instance. Its assignment term changes, and so is kept separately."""

    pipeline: str
    stage: str
    number: int


class PartitionKey(NamedTuple):
    """Identifies a partition of a source stage, which is fenced by its own term."""

    pipeline: str
    stage: str
    partition: str


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """How often and how soon records are retried.

    Attributes:
        attempts: The number of deliveries before a record is dead-lettered. Busy responses do not
            count.
        backoff_ms: The delay before the second attempt; it doubles for each further one.
        backoff_max_ms: The maximum delay, including jitter.
        jitter: The random fraction of the delay, from 0 to 1.
    """

    attempts: int = 5
    backoff_ms: int = 100
    backoff_max_ms: int = 10_000
    jitter: float = 0.2


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """The maximum size of one service call or frame."""

    records: int = 2_000
    bytes: int = 1_048_576
    linger_ms: int = 5


@dataclass(frozen=True, slots=True)
class RateLimit:
    """A stage's rate limit; see `core/limits`.

    Attributes:
        key: Identifies the limit in the cluster.
        per_second: The stage's own rate. Another stage of its group may set a lower one.
        text: That rate as it is written in the manifest.
        group: The name under which it is shared, or an empty string.
        counts_batches: Whether a permit covers a call instead of a row.
    """

    key: str
    per_second: float
    text: str = ""
    group: str = ""
    counts_batches: bool = False


@dataclass(frozen=True, slots=True)
class WatermarkPolicy:
    """The expected event-time behaviour of a source's records.

    Attributes:
        disorder_ms: The most by which a record may be older than an earlier one in its partition.
        idle_ms: A partition without a record for this long is not waited for.
    """

    disorder_ms: int = 5_000
    idle_ms: int = 60_000


@dataclass(frozen=True, slots=True)
class Stage:
    """A stage of a pipeline.

    Attributes:
        name: The stage's ID in its pipeline.
        kind: Source, transform or sink.
        retry: The retry policy for its records.
        batch: The limits of one call.
        timeout_ms: The time after which a call without a response has failed.
        config: The strings passed to the service in every call.
        stable_offsets: For a source, whether an offset denotes the same record on every replay, so
            that record IDs omit the term.
        spills: Whether an edge from this stage or a downstream stage spills, which allows more
            unacknowledged records here.
        quarantine: The records that crash its service and must not reach it.
        watermark: For a source, the watermark policy.
        has_windows: For a transform, whether it emits results for earlier records and reports how
            far it has emitted.
        identity: Its name in record IDs, which a rename does not change; empty for `name`.
        table_output: What its service emits for a table.
        seeks: Increases with each seek of this source or an upstream source.
        trial: The ID of its canary's trial, or 0 if none is running.
        canary_share: The share of the records that its canary instances get.
        rate_limit: The limit on its calls.
        queue_records: How many records are worth queueing, given a rate limit here or downstream.
        breaker: Its circuit breaker, unless that is disabled.
        retry_budget: The limit on each instance's retries.
        slow_start_ms: The time in which a new instance reaches its full share, or 0.
        load_balancing: How the edges into it divide their records; see `core/edges/balancing.py`.
    """

    name: str
    kind: StageKind
    retry: RetryPolicy = RetryPolicy()
    batch: BatchPolicy = BatchPolicy()
    timeout_ms: int = 30_000  # For tests; the routing table always sets it.
    config: Mapping[str, str] = field(default_factory=dict)
    stable_offsets: bool = False
    spills: bool = False
    quarantine: Quarantine = field(default_factory=Quarantine)
    watermark: WatermarkPolicy = WatermarkPolicy()
    has_windows: bool = False
    identity: str = ""
    table_output: TableOutput = TableOutput.ROWS
    seeks: int = 0
    trial: int = 0
    canary_share: float = 0
    rate_limit: RateLimit | None = None
    queue_records: int | None = None
    breaker: CircuitBreakerPolicy | None = None
    retry_budget: RetryBudgetPolicy | None = None
    slow_start_ms: int = 0
    load_balancing: LoadBalancing | None = None


class Order(Enum):
    """The order that an edge preserves; see `core/edges/order.py`."""

    NONE = "none"
    KEY = "key"
    PARTITION = "partition"


class Slow(Enum):
    """An edge's policy for slow consumers; see `core/edges/slow_consumer_policy.py`."""

    BLOCK = "block"
    SPILL = "spill"
    DEAD_LETTER = "dead-letter"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class Edge:
    """An edge between two stages.

    Attributes:
        producer: The upstream stage.
        consumer: The downstream stage.
        order: Whether the records of one key or source partition go to one instance, which
            processes them in order.
        condition: Returns the ascending indexes of the records in a frame that the edge selects;
            None selects all. The shell compiles it from the edge's predicate. It must be stateless
            and must not raise.
        slow: The policy for records that the consumers do not accept in time.
        spill_bytes: The limit on spilled data, with `SPILL`.
        timeout_ms: How long a record may stay on the edge before it is dead-lettered or dropped.
        queue_records: As in `Stage`.
    """

    producer: str
    consumer: str
    order: Order = Order.NONE
    condition: Callable[[Frame], Sequence[int]] | None = field(default=None, compare=False)
    slow: Slow = Slow.BLOCK
    spill_bytes: int = 0
    timeout_ms: int = 600_000
    queue_records: int | None = field(default=None, compare=False)

    @property
    def name(self) -> str:
        """The edge's ID in its pipeline."""
        return f"{self.producer}>{self.consumer}"


@dataclass(frozen=True, slots=True)
class Instance:
    """The assignment of one stage instance.

    Attributes:
        stage: The stage's ID.
        index: The instance's number, from 0.
        term: The assignment term.
        sidecar_id: The sidecar that runs it.
        endpoint: The address at which that sidecar accepts lanes.
        service_id: The service at that sidecar.
        boot_id: That sidecar's boot ID if the router knows it, or else an empty string.
        leaving: Whether its sidecar is draining.
        deserted: Whether its service is gone and has not been replaced yet.
        zone: Its zone, or an empty string.
        weight: Its relative capacity; 0 for a standby.
        canary: Whether it runs a version on trial, and so returns the records that it fails.
    """

    stage: str
    index: int
    term: int
    sidecar_id: str
    endpoint: str
    service_id: str
    boot_id: str = ""
    leaving: bool = False
    deserted: bool = False
    zone: str = ""
    weight: int = 1
    canary: bool = False

    @property
    def place(self) -> tuple[int, str, str, str]:
        """The values that its lanes depend on; any change makes it a different consumer."""
        return self.term, self.sidecar_id, self.endpoint, self.boot_id


@dataclass(frozen=True, slots=True)
class SourcePartition:
    """A source partition that this sidecar owns.

    Attributes:
        stage: The source stage's ID.
        index: The number of the instance that reads it.
        partition: The source's name for it.
        term: The partition's assignment term.
        replay_term: The term of the last seek by an operator, or 0 if there was none.
        resume: The committed position at which reading resumes; empty with `from_start`.
        from_start: Whether nothing has been committed yet.
        next_ordinal: The committed ordinal, which is the first to assign under this term.
        finished: Whether the partition is committed as finished.
        draining: Whether the reader must stop, finish and commit its records, and release it.
        pushed: Whether applications push and resend its records, so that it has no position to
            commit.
        identity: As in `Stage`.
        cut_plan: The committed cut plan.
    """

    stage: str
    index: int
    partition: str
    term: int
    replay_term: int = 0
    resume: bytes = b""
    from_start: bool = True
    next_ordinal: int = 0
    finished: bool = False
    draining: bool = False
    pushed: bool = False
    identity: str = ""
    cut_plan: CutPlan = NO_CUTS


def pushed_partition(instance: Instance, draining: bool = False) -> SourcePartition:
    """Return the partition of an instance whose records are pushed.

    No other sidecar ever takes it over, because only this sidecar's clients can resend its
    unacknowledged records. It is therefore named after the sidecar, and has the instance's term.
    """
    return SourcePartition(
        stage=instance.stage,
        index=instance.index,
        partition=f"{instance.sidecar_id}/{instance.index}",
        term=instance.term,
        draining=draining,
        pushed=True,
    )


@dataclass(frozen=True, slots=True)
class Pipeline:
    """The part of one pipeline version that concerns a sidecar.

    Attributes:
        instances: The local instances, all those of adjacent stages, and two of every other stage.
        partitions: The source partitions that are read here.
        is_exactly_once: Whether its manifest requests exactly-once delivery.
        incarnation: Changes when the pipeline is deleted and applied again.
        stage_sizes: Upper bounds on the stable instances of local stages that are listed in part.
    """

    name: str
    version: int
    stages: Mapping[str, Stage]
    edges: tuple[Edge, ...]
    instances: tuple[Instance, ...]
    partitions: tuple[SourcePartition, ...] = ()
    is_exactly_once: bool = False
    incarnation: int = 0
    stage_sizes: Mapping[str, int] = field(default_factory=dict)

    def continues(self, older: Pipeline) -> bool:
        """Return whether records in flight under an older version can continue in this one.

        They can if the stages and edges are the same. Retry policies, timeouts, service
        configuration and edge conditions may all differ.
        """
        return self.edges == older.edges and {
            (stage.name, stage.kind, stage.stable_offsets, stage.spills)
            for stage in self.stages.values()
        } == {
            (stage.name, stage.kind, stage.stable_offsets, stage.spills)
            for stage in older.stages.values()
        }

    def edges_from(self, stage: str) -> tuple[Edge, ...]:
        """Return a stage's outgoing edges in manifest order."""
        return tuple(edge for edge in self.edges if edge.producer == stage)

    def merges_streams(self, stage: str) -> bool:
        """Return whether a stage is a transform with several incoming edges."""
        edges = sum([edge.consumer == stage for edge in self.edges])
        return edges > 1 and self.stages[stage].kind is StageKind.TRANSFORM

    def instances_of(self, stage: str) -> tuple[Instance, ...]:
        """Return a stage's instances, ordered by index."""
        found = (instance for instance in self.instances if instance.stage == stage)
        return tuple(sorted(found, key=lambda instance: instance.index))

    def stable_instances_of(self, stage: str) -> list[Instance]:
        """Return a stage's instances except its canaries, ordered by index."""
        return [one for one in self.instances_of(stage) if not one.canary]

    def size_of(self, stage: str) -> int:
        """Return the number of a local stage's stable instances, which may be rounded up."""
        return self.stage_sizes.get(stage) or len(self.stable_instances_of(stage))

    def gives_up(self, instance: Instance) -> bool:
        """Return whether an instance is leaving and another instance can take its work."""
        stays = (
            not (one.leaving or one.canary) for one in self.instances if one.stage == instance.stage
        )
        return instance.leaving and (instance.canary or any(stays))

    @property
    def interrupted(self) -> bool:
        """Whether a stage has lost all its services, so that its records cannot complete."""
        served = {one.stage for one in self.instances if not (one.deserted or one.canary)}
        return any(
            one.stage not in served and self.stages[one.stage].kind is not StageKind.SOURCE
            for one in self.instances
        )

    def partitions_of(self, instance: InstanceKey) -> dict[str, SourcePartition]:
        """Return the partitions that a source instance reads here, by name."""
        return {
            assigned.partition: assigned
            for assigned in self.partitions
            if (assigned.stage, assigned.index) == (instance.stage, instance.number)
        }


@dataclass(frozen=True, slots=True)
class Table:
    """A sidecar's assignments at one revision of the routers' state.

    Attributes:
        revision: The revision.
        pipelines: The running pipelines, by name.
        idle: The sidecar's source partitions of pipelines that are not running, with their terms.
    """

    revision: int = 0
    pipelines: Mapping[str, Pipeline] = field(default_factory=dict)
    idle: Mapping[PartitionKey, int] = field(default_factory=dict)

    def partition_terms(self) -> dict[PartitionKey, int]:
        """Return the source partitions that the sidecar owns, with their terms."""
        running = {
            PartitionKey(pipeline.name, one.stage, one.partition): one.term
            for pipeline in self.pipelines.values()
            for one in pipeline.partitions
        }
        return {**self.idle, **running}
