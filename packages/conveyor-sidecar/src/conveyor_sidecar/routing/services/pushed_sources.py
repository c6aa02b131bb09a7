"""Feeds the records that local applications push into the engine.

The engine treats a pushed source like any other: it opens a stream and a partition, grants credit,
and receives batches. The other end of that stream is a queue of pushed batches. The engine resolves
each batch once: it is either acknowledged, or returned because the instance is gone. A returned
batch waits for the next instance.

A batch goes to every pipeline that reads its source on this sidecar, and is acknowledged once all
of them have acknowledged it. A pipeline that has not run here for a while is skipped if another
pipeline takes the batch, so that a deleted pipeline cannot block the others forever.

A pushed source needs no manifest and no port: it is discovered when an application pushes to it.
`processes` describes these sources for the registration.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import count
from typing import Protocol

from opentelemetry.trace import SpanKind

from conveyor_sdk.wire import record_pb2, source_pb2
from conveyor_sidecar.core.effects import OpenSource, PushEnded, PushReturned
from conveyor_sidecar.core.events import (
    Event,
    ServiceDown,
    ServiceUp,
    SourceBatchRead,
    SourceOpened,
    SourceRevoked,
)
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.discovery import DescribedService, FoundProcess
from conveyor_sidecar.routing.routing_table import LocalService, RoutingTable
from conveyor_sidecar.routing.services.event_times import event_time_us, now_us
from conveyor_sidecar.tracing import batch_span, traceparent_of

logger = logging.getLogger(__name__)

ABSENT_MAX_S = 30.0
"""After this time, a pipeline that no longer runs here is skipped for batches that others take."""
WANTED_S = 600.0
"""How long a source stays registered after its last application has disconnected."""
SOURCES_MAX = 64

Stage = tuple[str, str]
"""A pipeline and the ID of its source stage."""


class TooManySources(Exception):  # noqa: N818
    """The limit on pushed sources is reached."""


class Pusher(Protocol):
    """The client that pushed a batch."""

    def taken(self, batch: PushedBatch) -> None:
        """Note that all stages have taken the batch, so there is room for another."""
        ...

    def returned(self, batch: PushedBatch) -> None:
        """Note that the batch is no longer in flight and is queued again."""
        ...

    def ended(self, batch: PushedBatch) -> None:
        """Note that all records derived from the batch are acknowledged."""
        ...


class PushedBatch:
    """A batch of records that an application has pushed.

    Attributes:
        pusher: The client to notify.
        sequence: The client's sequence number for the batch.
        body: The records, as a run of `records` fields.
        lengths: A u32 column with the size of each record in `body`.
        due: The stages that have not acknowledged the batch.
        queued: The subset of `due` for which it is still queued.
        ended_in: How many stages have acknowledged it.
        failures: The request's rejected records, for the response.
        dead_lettered: The indexes in `body` of records that any pipeline has dead-lettered.
        outcome_unknown: Whether a pipeline could not tell if it wrote the other records.
    """

    __slots__ = (
        "body",
        "dead_lettered",
        "due",
        "ended_in",
        "failures",
        "lengths",
        "outcome_unknown",
        "pusher",
        "queued",
        "sequence",
    )

    def __init__(
        self,
        pusher: Pusher,
        sequence: int,
        body: bytes,
        lengths: bytes,
        failures: Sequence[record_pb2.Failure] = (),
    ) -> None:
        self.pusher = pusher
        self.sequence = sequence
        self.failures = failures
        self.body = body
        self.lengths = lengths
        self.due: set[Stage] = set()
        self.queued: set[Stage] = set()
        self.ended_in = 0
        self.dead_lettered: set[int] = set()
        self.outcome_unknown = False


class _SourceStream:
    """One stream that the engine has opened to a pushed source."""

    def __init__(self, effect: OpenSource, name: str) -> None:
        self.name = name
        self.source = effect.source
        self.stage = (effect.source.pipeline, effect.source.stage)
        self.stream = effect.stream
        self.partition = ""
        self.records = self.size = 0
        self.records_limit = self.bytes_limit = 0

    @property
    def open(self) -> bool:
        return (
            bool(self.partition)
            and self.records < self.records_limit
            and self.size < self.bytes_limit
        )


class PushedSources:
    """The pushed sources of this sidecar.

    Args:
        table: The routing table.
        post: Posts events to the engine.
        key_hashes: Returns the key hash column for a stage's records, if it has a keyed outgoing
            edge.
    """

    def __init__(
        self,
        table: RoutingTable,
        post: Callable[[Event], None],
        key_hashes: Callable[[str, str, bytes], bytes],
    ) -> None:
        self._table = table
        self._post = post
        self._key_hashes = key_hashes
        self._services: dict[str, LocalService] = {}
        self._ways: dict[tuple[InstanceKey, int], _SourceStream] = {}
        self._sources: dict[Stage, str] = {}
        self._queues: dict[Stage, deque[PushedBatch]] = {}
        self._given: dict[int, tuple[PushedBatch, Stage]] = {}
        self._numbers = count(1)
        self._changed = asyncio.Event()
        self._wanted: dict[str, float] = {}
        self._absent: dict[Stage, asyncio.TimerHandle] = {}

    # The interface for applications.

    def stages(self, source: str, pipeline: str = "") -> set[Stage]:
        """Return the stages that receive the records pushed to a source.

        Args:
            source: The source's name in manifests.
            pipeline: A pipeline ID, a bare name or `NAMESPACE/*`; empty for all pipelines.
        """
        return {
            stage
            for stage, name in self._sources.items()
            if name == source and (not pipeline or pipeline in _names_of(stage[0]))
        }

    def is_running(self, source: str, pipeline: str = "") -> bool:
        """Return whether any matching stage currently accepts records."""
        stages = self.stages(source, pipeline)
        return any(way.partition and way.stage in stages for way in self._ways.values())

    async def until_running(self, source: str, pipeline: str, running: bool = True) -> None:
        """Wait until `is_running` equals `running`."""
        while self.is_running(source, pipeline) is not running:
            await self._changed.wait()

    def add(self, batch: PushedBatch, stages: set[Stage]) -> None:
        """Queue a batch for these stages, of which there must be at least one."""
        batch.due, batch.queued = set(stages), set(stages)
        for stage in stages:
            self._queues.setdefault(stage, deque()).append(batch)
            self._flow(stage)

    def repeat(self, batch: PushedBatch, stages: set[Stage]) -> None:
        """Handle a repeated push: if all its stages are gone, queue the batch for these."""
        if batch.due.isdisjoint(self._sources):
            for stage in batch.queued:
                self._queues[stage].remove(batch)
            self.add(batch, stages)

    def take_back(self, batch: PushedBatch) -> bool:
        """Withdraw a batch. Return False if a stage has already taken it."""
        if batch.ended_in or batch.due != batch.queued:
            return False
        for stage in batch.queued:
            self._queues[stage].remove(batch)
        return True

    def want(self, source: str) -> bool:
        """Note a push to a source. Return True if the source has to be registered.

        Raises:
            TooManySources: The limit on pushed sources is reached.
        """
        new = source not in self._wanted
        if new and len(self._wanted) >= SOURCES_MAX:
            raise TooManySources(
                f"this sidecar already has the maximum of {SOURCES_MAX} pushed sources"
            )
        self._wanted[source] = asyncio.get_running_loop().time()
        return new

    def forget_unwanted(self, present: set[str]) -> bool:
        """Drop sources that have been unused for `WANTED_S`. Return whether there were any."""
        now = asyncio.get_running_loop().time()
        self._wanted.update(dict.fromkeys(present & set(self._wanted), now))
        gone = [name for name, since in self._wanted.items() if now - since > WANTED_S]
        for name in gone:
            del self._wanted[name]
        return bool(gone)

    def processes(
        self, endpoint: str, found: Iterable[FoundProcess] = ()
    ) -> tuple[FoundProcess, ...]:
        """Describe the pushed sources as one local process: this sidecar, at `endpoint`.

        Connectors are omitted, because their workers are among the `found` processes.
        """
        hosted = {one.name for each in found for one in each.services if one.config_digest}
        services = [
            DescribedService(name, "source", push=True, concurrency_max=0)
            for name in self._wanted
            if name not in hosted
        ]
        return (FoundProcess(endpoint, (), tuple(services), described=True),) if services else ()

    # The interface for the engine.

    def update(self, services: dict[str, LocalService]) -> None:
        """Adopt a new table's pushed services, which are up while the table names them."""
        for service_id in [known for known in self._services if known not in services]:
            self._post(ServiceDown(service_id, "it was removed from the routing table"))
        for service_id in services:
            if service_id not in self._services:
                self._post(ServiceUp(service_id))
        self._services = services
        self._changed_now()

    def open(self, effect: OpenSource) -> None:
        """Open a stream for a source instance."""
        name = self._table.routes.services[effect.service_id].name
        self._ways[effect.source, effect.stream] = _SourceStream(effect, name)
        self._post(SourceOpened(effect.source, effect.stream))

    def send(self, source: InstanceKey, stream: int, request: source_pb2.ReadRequest) -> bool:
        """Handle the engine's request. Return False if the stream is not a pushed source's."""
        way = self._ways.get((source, stream))
        if way is None:
            return False
        match request.WhichOneof("message"):
            case "open":
                way.partition = request.open.partition
                self._sources[way.stage] = way.name  # It may have been skipped in the meantime.
            case "credit":
                way.records_limit = request.credit.records_limit
                way.bytes_limit = request.credit.bytes_limit
            case "revoke":
                way.partition = ""
                self._post(SourceRevoked(source, stream, request.revoke.partition))
                if self._is_draining(way.stage):
                    self._leave_out(way.stage)
        self._changed_now()
        self._flow(way.stage)
        return True

    def close_source(self, source: InstanceKey, stream: int) -> bool:
        """Close a stream. Return False if it is not a pushed source's."""
        way = self._ways.pop((source, stream), None)
        if way is None:
            return False
        way.partition = ""
        self._forget_absence(way.stage)
        loop = asyncio.get_running_loop()
        self._absent[way.stage] = loop.call_later(ABSENT_MAX_S, self._leave_out, way.stage)
        self._changed_now()
        return True

    def push_ended(self, effect: PushEnded) -> None:
        """Note that one stage has acknowledged a batch."""
        batch, stage = self._given.pop(effect.push)
        batch.ended_in += 1
        batch.dead_lettered.update(effect.dead_lettered)
        batch.outcome_unknown |= effect.outcome_unknown
        self._done(batch, stage)

    def push_returned(self, effect: PushReturned) -> None:
        """Requeue a batch that the engine returned, ahead of the stage's other batches."""
        batch, stage = self._given.pop(effect.push)
        batch.queued.add(stage)
        self._queues.setdefault(stage, deque()).appendleft(batch)
        batch.pusher.returned(batch)
        self._flow(stage)

    def _done(self, batch: PushedBatch, stage: Stage) -> None:
        batch.due.discard(stage)
        if not batch.due:
            batch.pusher.ended(batch)

    def _flow(self, stage: Stage) -> None:
        """Pass queued batches to the engine as far as its credit allows."""
        queue = self._queues.get(stage)
        ways = [way for way in self._ways.values() if way.stage == stage] if queue else ()
        for way in ways:
            while queue and way.open:
                self._give(queue.popleft(), way)

    def _give(self, batch: PushedBatch, way: _SourceStream) -> None:
        stage = way.stage
        number = next(self._numbers)
        self._given[number] = (batch, stage)
        way.records += len(batch.lengths) // 4
        way.size += len(batch.body)
        batch.queued.discard(stage)
        if not batch.queued:
            batch.pusher.taken(batch)
        facts: dict[str, str | int] = {
            "conveyor.pipeline": stage[0],
            "conveyor.stage": stage[1],
            "conveyor.records": len(batch.lengths) // 4,
        }
        with batch_span("conveyor.push", "", SpanKind.PRODUCER, facts) as span:
            event = SourceBatchRead(
                way.source,
                way.stream,
                way.partition,
                body=batch.body,
                lengths=batch.lengths,
                position=number.to_bytes(8, "big"),
                key_hashes=self._key_hashes(*stage, batch.body),
                traceparent=traceparent_of(span),
                push=number,
                event_time_us=event_time_us(batch.body, batch.lengths),
                read_us=now_us(),
            )
        self._post(event)

    def _is_draining(self, stage: Stage) -> bool:
        pipeline = self._table.routes.table.pipelines.get(stage[0])
        mine = [] if pipeline is None else [p for p in pipeline.partitions if p.stage == stage[1]]
        return any(partition.draining for partition in mine)

    def _leave_out(self, stage: Stage) -> None:
        """Skip a stopped stage, so that it does not block batches that other stages take."""
        self._forget_absence(stage)
        if any(way.partition and way.stage == stage for way in self._ways.values()):
            return
        self._sources.pop(stage, None)
        queue = self._queues.pop(stage, None) or deque()
        alone = deque([batch for batch in queue if batch.due == {stage} and not batch.ended_in])
        if alone:
            self._queues[stage] = alone
        for batch in [batch for batch in queue if batch not in alone]:
            logger.warning(
                "a pushed batch skips pipeline %s, which no longer runs on this sidecar", stage[0]
            )
            batch.queued.discard(stage)
            self._done(batch, stage)

    def _forget_absence(self, stage: Stage) -> None:
        if (waiting := self._absent.pop(stage, None)) is not None:
            waiting.cancel()

    def _changed_now(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def _names_of(pipeline_id: str) -> tuple[str, ...]:
    """Return everything by which a push can select a pipeline."""
    namespace, _, name = pipeline_id.partition("/")
    return pipeline_id, name, f"{namespace}/*"
