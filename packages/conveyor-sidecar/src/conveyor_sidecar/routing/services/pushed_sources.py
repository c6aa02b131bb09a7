"""Sources that are pushed: from the applications beside this sidecar into the engine.

To the engine a pushed source is like any other: it opens a stream to it, opens a partition, grants
credit, and takes batches. Here the other end of that stream is a queue of what applications have
handed over. The engine answers every batch once: it has ended, or it is returned because the
instance is gone, and then it waits for the next one.

A source belongs to whoever reads it, so a batch goes to every pipeline that reads its source here,
and has ended when it has ended in all of them. A pipeline that has not run here for a while is left
out, if there is another: one that was deleted must not hold up the rest for ever.

A pushed source needs no document and no port: that an application pushes is how it is discovered.
`processes` is what the registration says of them.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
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
from conveyor_sidecar.routing.services.event_times import event_time_us
from conveyor_sidecar.tracing import batch_span, traceparent_of

logger = logging.getLogger(__name__)

ABSENT_MAX_S = 30.0
"""After this time a pipeline that does not run here is left out of batches that others take."""
WANTED_S = 600.0
"""A source stays registered for so long after its last application has gone."""
SOURCES_MAX = 64

Stage = tuple[str, str]
"""A pipeline and the id of its source stage."""


class TooManySources(Exception):  # noqa: N818 - it says what there is
    """One more source cannot be registered."""


class Pusher(Protocol):
    """Whoever handed a batch over."""

    def taken(self, batch: PushedBatch) -> None:
        """The batch is on its way everywhere: there is room for another."""
        ...

    def returned(self, batch: PushedBatch) -> None:
        """The batch is not under way any more, and waits."""
        ...

    def ended(self, batch: PushedBatch) -> None:
        """Everything made of the batch has ended."""
        ...


class PushedBatch:
    """Records that an application has handed over.

    Attributes:
        pusher: Who is told.
        sequence: The pusher's number for it.
        body: Run of `records` fields.
        lengths: u32 column: bytes of each record in the body.
        due: Stages in which it has not ended.
        queued: Of these, the ones that it still waits for.
        ended_in: How many stages have ended it.
        failures: Records of the request that were refused, for the answer.
        dead_lettered: Indexes in the body of the records that any pipeline has dead-lettered.
        outcome_unknown: A pipeline could not tell whether it has written the others.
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
        table: Which stages there are.
        post: The way to the engine.
        key_hashes: The key column of a stage's records, where an out-edge is keyed.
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

    # What applications see

    def stages(self, source: str, pipeline: str = "") -> set[Stage]:
        """The stages that get what is pushed to a source.

        Args:
            source: Its name in manifests.
            pipeline: Its ID, its name alone or `NAMESPACE/*`; empty: of any pipeline.
        """
        return {
            stage
            for stage, name in self._sources.items()
            if name == source and (not pipeline or pipeline in _names_of(stage[0]))
        }

    def is_running(self, source: str, pipeline: str = "") -> bool:
        """Whether one of these stages takes records now."""
        stages = self.stages(source, pipeline)
        return any(way.partition and way.stage in stages for way in self._ways.values())

    async def until_running(self, source: str, pipeline: str, running: bool = True) -> None:
        """Wait until somebody takes what is pushed to a source, or nobody does."""
        while self.is_running(source, pipeline) is not running:
            await self._changed.wait()

    def add(self, batch: PushedBatch, stages: set[Stage]) -> None:
        """Take a batch for these stages, which must be some."""
        batch.due, batch.queued = set(stages), set(stages)
        for stage in stages:
            self._queues.setdefault(stage, deque()).append(batch)
            self._flow(stage)

    def repeat(self, batch: PushedBatch, stages: set[Stage]) -> None:
        """An open batch was pushed again: if its only stage is gone for good, others take it."""
        if batch.due.isdisjoint(self._sources):
            for stage in batch.queued:
                self._queues[stage].remove(batch)
            self.add(batch, stages)

    def take_back(self, batch: PushedBatch) -> bool:
        """Forget a batch that no stage has yet; False if one has."""
        if batch.ended_in or batch.due != batch.queued:
            return False
        for stage in batch.queued:
            self._queues[stage].remove(batch)
        return True

    def want(self, source: str) -> bool:
        """An application pushes to a source; True if it has to be registered.

        Raises:
            TooManySources: It cannot be.
        """
        new = source not in self._wanted
        if new and len(self._wanted) >= SOURCES_MAX:
            raise TooManySources(f"{SOURCES_MAX} sources are pushed to here, which is the limit")
        self._wanted[source] = asyncio.get_running_loop().time()
        return new

    def forget_unwanted(self, present: set[str]) -> bool:
        """Forget sources without an application; True if there was one to be forgotten."""
        now = asyncio.get_running_loop().time()
        self._wanted.update(dict.fromkeys(present & set(self._wanted), now))
        gone = [name for name, since in self._wanted.items() if now - since > WANTED_S]
        for name in gone:
            del self._wanted[name]
        return bool(gone)

    def processes(self, endpoint: str) -> tuple[FoundProcess, ...]:
        """The pushed sources as a process beside this sidecar: itself, at `endpoint`."""
        services = [
            DescribedService(name, "source", push=True, concurrency_max=0) for name in self._wanted
        ]
        return (FoundProcess(endpoint, (), tuple(services), described=True),) if services else ()

    # What the engine sees

    def update(self, services: dict[str, LocalService]) -> None:
        """Have the pushed services of a new table: they are up for as long as it names them."""
        for service_id in [known for known in self._services if known not in services]:
            self._post(ServiceDown(service_id, "the table no longer names it"))
        for service_id in services:
            if service_id not in self._services:
                self._post(ServiceUp(service_id))
        self._services = services
        self._changed_now()

    def open(self, effect: OpenSource) -> None:
        """Open the way into a source instance."""
        name = self._table.routes.stages[effect.source.pipeline, effect.source.stage].service
        self._ways[effect.source, effect.stream] = _SourceStream(effect, name)
        self._post(SourceOpened(effect.source, effect.stream))

    def send(self, source: InstanceKey, stream: int, request: source_pb2.ReadRequest) -> bool:
        """Follow what the engine says on a stream; False if it is none of these."""
        way = self._ways.get((source, stream))
        if way is None:
            return False
        match request.WhichOneof("message"):
            case "open":
                way.partition = request.open.partition
                self._sources[way.stage] = way.name  # it may have been left out meanwhile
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
        """Close a way; False if it is none of these."""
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
        """A batch has ended in one stage."""
        batch, stage = self._given.pop(effect.push)
        batch.ended_in += 1
        batch.dead_lettered.update(effect.dead_lettered)
        batch.outcome_unknown |= effect.outcome_unknown
        self._done(batch, stage)

    def push_returned(self, effect: PushReturned) -> None:
        """A batch is not with the engine any more: it goes first when the stage is back."""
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
        """Give the engine what it has credit for."""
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
            )
        self._post(event)

    def _is_draining(self, stage: Stage) -> bool:
        pipeline = self._table.routes.table.pipelines.get(stage[0])
        mine = [] if pipeline is None else [p for p in pipeline.partitions if p.stage == stage[1]]
        return any(partition.draining for partition in mine)

    def _leave_out(self, stage: Stage) -> None:
        """A stage takes no more: it holds up no batch that another one takes."""
        self._forget_absence(stage)
        if any(way.partition and way.stage == stage for way in self._ways.values()):
            return
        self._sources.pop(stage, None)
        queue = self._queues.pop(stage, None) or deque()
        alone = deque([batch for batch in queue if batch.due == {stage} and not batch.ended_in])
        if alone:
            self._queues[stage] = alone
        for batch in [batch for batch in queue if batch not in alone]:
            logger.warning("a pushed batch goes without %s, which no longer runs here", stage[0])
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
