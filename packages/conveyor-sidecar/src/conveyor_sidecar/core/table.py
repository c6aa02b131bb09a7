"""The routing table as the engine needs it: plain, frozen, complete.

The router agrees on pipelines and assignments; the shell turns the table of its sidecar into
these dataclasses and hands them to the engine in one event. The engine compares the new table
with the one it runs on and changes its own runtime in one step. Nothing here is mutable and
nothing is looked up elsewhere, so a table that was logged explains every decision that was
taken under it.

Two identities carry all the fencing of the data plane:

* an **instance** (pipeline, stage, index) runs under an assignment **term**; a higher term is
  another owner;
* a source **partition** has a term of its own; positions are committed under it, and a commit
  under an older term is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.stage.quarantine import Quarantine


class StageKind(Enum):
    """What a stage does with records."""

    SOURCE = "source"
    TRANSFORM = "transform"
    SINK = "sink"


class InstanceKey(NamedTuple):
    """One instance of a stage. Its assignment term is kept beside it, because it changes."""

    pipeline: str
    stage: str
    number: int


class PartitionKey(NamedTuple):
    """One partition of a source stage; fenced by its own term."""

    pipeline: str
    stage: str
    partition: str


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """How often and how soon records are tried again.

    Attributes:
        attempts: Deliveries before a record becomes a dead letter; an answer "busy" does not count.
        backoff_ms: Wait before the second attempt; doubled for each further one.
        backoff_max_ms: No wait is longer, jitter included.
        jitter: Share of the wait that is left to chance, 0 to 1.
    """

    attempts: int = 5
    backoff_ms: int = 100
    backoff_max_ms: int = 10_000
    jitter: float = 0.2


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """How many records one call to the service, or one frame, carries at most."""

    records: int = 2_000
    bytes: int = 1_048_576
    linger_ms: int = 5


@dataclass(frozen=True, slots=True)
class WatermarkPolicy:
    """What is expected of a source's records.

    Attributes:
        disorder_ms: A record is older than one before it in its partition by this at most.
        idle_ms: After so long without a record a partition is not waited for.
    """

    disorder_ms: int = 5_000
    idle_ms: int = 60_000


@dataclass(frozen=True, slots=True)
class Stage:
    """A node of the pipeline.

    Attributes:
        name: Id of the stage in its pipeline.
        kind: Source, transform or sink.
        retry: Retry policy of its records.
        batch: Limits of one call.
        timeout_ms: A call that has not answered by then has failed.
        config: Strings handed to the service in every call.
        stable_offsets: Sources: an offset names the same record on every replay, so identity
            leaves out the term.
        spills: An edge spills at this stage or behind it: more may be un-ended here.
        quarantine: Records that kill its service and must not reach it.
        watermark: Sources: what is expected of their records' event times.
        has_windows: Transforms: it gives out what it makes of earlier records, and says how far.
        identity: Its name in record IDs, which a rename does not change; empty: `name`.
    """

    name: str
    kind: StageKind
    retry: RetryPolicy = RetryPolicy()
    batch: BatchPolicy = BatchPolicy()
    timeout_ms: int = 30_000  # for tests; the routing table always says it
    config: Mapping[str, str] = field(default_factory=dict)
    stable_offsets: bool = False
    spills: bool = False
    quarantine: Quarantine = field(default_factory=Quarantine)
    watermark: WatermarkPolicy = WatermarkPolicy()
    has_windows: bool = False
    identity: str = ""


class Order(Enum):
    """What an edge keeps in order; see `core/edges/order.py`."""

    NONE = "none"
    KEY = "key"
    PARTITION = "partition"


class Slow(Enum):
    """What an edge does when its consumers are slow; see `core/edges/slow_consumer_policy.py`."""

    BLOCK = "block"
    SPILL = "spill"
    DEAD_LETTER = "dead-letter"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class Edge:
    """An arrow between two stages.

    Attributes:
        producer: Stage that records come from.
        consumer: Stage that records go to.
        order: Records of one key, or of one source partition, go to the same instance, which
            handles them in order.
        condition: Answers for a frame with the places of the records that the edge takes, in
            order; None takes all. It is compiled by the shell from the edge's predicate and
            must neither fail nor remember anything.
        slow: What becomes of records that its consumers do not take.
        spill_bytes: How much may wait on disk, with `SPILL`.
        timeout_ms: For how long a record may be on the edge, where it does not block.
    """

    producer: str
    consumer: str
    order: Order = Order.NONE
    condition: Callable[[Frame], Sequence[int]] | None = field(default=None, compare=False)
    slow: Slow = Slow.BLOCK
    spill_bytes: int = 0
    timeout_ms: int = 600_000

    @property
    def name(self) -> str:
        """Id of the edge in its pipeline."""
        return f"{self.producer}>{self.consumer}"


@dataclass(frozen=True, slots=True)
class Instance:
    """Who runs one instance of a stage.

    Attributes:
        stage: Id of the stage.
        index: Number of the instance, from 0.
        term: Assignment term.
        sidecar_id: The sidecar that runs it.
        endpoint: Where that sidecar accepts lanes.
        service_id: The service instance beside it.
        boot_id: Of that sidecar's process, where the router knows it; empty otherwise.
        leaving: Its sidecar drains.
        deserted: Its service has gone, and nobody has taken its place yet.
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

    @property
    def place(self) -> tuple[int, str, str, str]:
        """What lanes to it depend on: another one is another consumer."""
        return self.term, self.sidecar_id, self.endpoint, self.boot_id


@dataclass(frozen=True, slots=True)
class SourcePartition:
    """A source partition that this sidecar owns.

    Attributes:
        stage: Id of the source stage.
        index: Instance of the stage that reads it.
        partition: The source's name of it.
        term: Assignment term of the partition.
        replay_term: The term since which it is read from where an operator has put it; 0: never.
        resume: Committed position, where reading goes on; empty with `from_start`.
        from_start: Nothing has been committed yet.
        next_ordinal: First ordinal to give out under this term: the committed one.
        finished: The partition is finished and its end is committed.
        draining: Stop reading, end what was read, commit, give it back.
        pushed: Applications hand its records over and repeat them: there is no position to commit.
        identity: As in `Stage`.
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


def pushed_partition(instance: Instance, draining: bool = False) -> SourcePartition:
    """The partition of an instance whose records are pushed.

    No other sidecar ever takes it over: what it has not ended its own clients repeat, and nobody
    else could. So its name is the sidecar's, and its term that of the instance.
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
    """One version of a pipeline, as far as it concerns a sidecar.

    Attributes:
        instances: Those of the stages that run here, and of the stages next to them.
        partitions: The source partitions that are read here.
        is_exactly_once: Its manifest says so.
    """

    name: str
    version: int
    stages: Mapping[str, Stage]
    edges: tuple[Edge, ...]
    instances: tuple[Instance, ...]
    partitions: tuple[SourcePartition, ...] = ()
    is_exactly_once: bool = False

    def continues(self, older: Pipeline) -> bool:
        """Whether what is under way in an older version can go on in this one.

        It can if records take the same ways. How often they are tried, how long a call may take,
        what a service is configured with and which records an edge takes may all have changed.
        """
        return self.edges == older.edges and {
            (stage.name, stage.kind, stage.stable_offsets, stage.spills)
            for stage in self.stages.values()
        } == {
            (stage.name, stage.kind, stage.stable_offsets, stage.spills)
            for stage in older.stages.values()
        }

    def edges_from(self, stage: str) -> tuple[Edge, ...]:
        """The out-edges of a stage, in the order of the manifest."""
        return tuple(edge for edge in self.edges if edge.producer == stage)

    def instances_of(self, stage: str) -> tuple[Instance, ...]:
        """The instances of a stage, by index."""
        found = (instance for instance in self.instances if instance.stage == stage)
        return tuple(sorted(found, key=lambda instance: instance.index))

    def gives_up(self, instance: Instance) -> bool:
        """Whether an instance leaves its work to others, because there are any."""
        stays = (not one.leaving for one in self.instances if one.stage == instance.stage)
        return instance.leaving and any(stays)

    @property
    def interrupted(self) -> bool:
        """Whether a stage has lost all its services: what is on its way there cannot end."""
        served = {one.stage for one in self.instances if not one.deserted}
        return any(
            one.stage not in served and self.stages[one.stage].kind is not StageKind.SOURCE
            for one in self.instances
        )

    def partitions_of(self, instance: InstanceKey) -> dict[str, SourcePartition]:
        """What an instance of a source stage reads here, by name."""
        return {
            assigned.partition: assigned
            for assigned in self.partitions
            if (assigned.stage, assigned.index) == (instance.stage, instance.number)
        }


@dataclass(frozen=True, slots=True)
class Table:
    """All that a sidecar takes part in, at one revision of the router's state.

    Attributes:
        revision: Of that state.
        pipelines: Those that run, by name.
        idle: The sidecar's source partitions of those that do not run now, with their terms.
    """

    revision: int = 0
    pipelines: Mapping[str, Pipeline] = field(default_factory=dict)
    idle: Mapping[PartitionKey, int] = field(default_factory=dict)

    def partition_terms(self) -> dict[PartitionKey, int]:
        """The source partitions that the sidecar owns, with their terms."""
        running = {
            PartitionKey(pipeline.name, one.stage, one.partition): one.term
            for pipeline in self.pipelines.values()
            for one in pipeline.partitions
        }
        return {**self.idle, **running}
