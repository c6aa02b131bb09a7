"""The delivery engine of one sidecar: `handle` takes an event and returns effects.

The engine moves frames from local sources and incoming lanes to local services, and from there to
outgoing lanes. It enforces the data plane's invariants:

- R1: A sender retains records until they are acknowledged (`ack_tracking`, `lane`).
- R2: A source position advances only over gap-free runs of acknowledged records (`partition`).
- R3: Credit and acknowledgements never imply each other (`credit`, `incoming_lanes`).
- R4, R5: Duplicate frames and records are recognized exactly (`lane`, `deduplication`).
- R6: Every owner has a term, and an older term is fenced wherever an effect would be durable.
- R8: Only commits and ownership changes wait for the routers.
- R10: Every way out of a stage is counted (`statistics`).

The engine is pure: its only inputs are events, the time and a random source, and its only outputs
are effects. Two engines with the same inputs behave identically.

Handling one event is a *turn*. Due timers run first, and then the event updates the affected parts.
Every touched part settles, and messages on the sidecar's own lanes are handled immediately. When no
work is left, the effects are returned. Records may be sent before that, because the rest of the
turn is bookkeeping (`Engine.perform_now`).

A new table is compared with the current one and applied in one step. An assignment with a new term
is closed and recreated, as is every instance of a pipeline whose new version has different stages
or edges. That is safe because senders retain all unacknowledged records.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from conveyor_sidecar.core import events
from conveyor_sidecar.core.account.statistics import Backlog, EngineStatistics, OpenRecords
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import LOCAL, EngineContext, FastPathMismatchError
from conveyor_sidecar.core.effects import Drained, Effect, PositionCommit
from conveyor_sidecar.core.event_time.watermark_rounds import WatermarkRounds
from conveyor_sidecar.core.events import Event, ServiceUp
from conveyor_sidecar.core.fast_path import FastPath
from conveyor_sidecar.core.journal.journal import ids_of
from conveyor_sidecar.core.journal.search import Query, ReaderPosition, Snapshot
from conveyor_sidecar.core.lanes.lane_acceptor import LaneAcceptor
from conveyor_sidecar.core.lanes.links import Links
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.limits.stage_limits import StageLimits
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.options import EngineOptions, RandomSource
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.source.partition import Partition
from conveyor_sidecar.core.source.reader import Reader
from conveyor_sidecar.core.stage.dead_letters import PendingDeadLetters
from conveyor_sidecar.core.stage.redelivery import Redeliveries
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import Instance, InstanceKey, Pipeline, StageKind, Table

_Handler = Callable[["Engine", Any], None]


class Engine:
    """Delivers records from local sources and incoming lanes to services and outgoing lanes.

    Args:
        options: The limits and the sidecar's identity.
        chance: The random source for jitter.
    """

    def __init__(self, options: EngineOptions, chance: RandomSource) -> None:
        self.options = options
        self.table = Table(revision=-1)
        self._context = EngineContext(options, chance)
        self._services: dict[str, ServiceUp] = {}
        self._runners: dict[InstanceKey, Runner] = {}
        self._readers: dict[InstanceKey, Reader] = {}
        self._superseded: dict[InstanceKey, int] = {}
        self._drained = False
        self._letters = PendingDeadLetters(self._context)
        self._links = Links(self._context)
        self._lane_acceptor = LaneAcceptor(self._context, self._runners)
        self.limits = StageLimits(self._context, self._links, self._lane_acceptor, self._runners)
        self._redeliveries = Redeliveries(self._context, self._runners)
        self._watermarks = WatermarkRounds(
            self._context, self._links, self._lane_acceptor, self._readers, self._runners
        )
        self._fast_path = FastPath(
            self._context, self._links, self._lane_acceptor, self._readers, self._runners
        )
        self._commits = Commits(
            self._context, self._position_committed, self._position_refused, self._send_barrier
        )

    @property
    def processor_is_short(self) -> bool:
        """See `EngineContext.processor_is_short`. The engine's driver sets it."""
        return self._context.processor_is_short

    @processor_is_short.setter
    def processor_is_short(self, short: bool) -> None:
        self._context.processor_is_short = short

    @property
    def perform_now(self) -> Callable[[list[Effect]], None] | None:
        """A callback that performs effects during a turn, so that records need not wait.

        With the default of None, `handle` returns all effects. Effects passed to the callback are
        in order and precede those that `handle` returns. The callback must not re-enter the engine.
        """
        return self._context.perform_now

    @perform_now.setter
    def perform_now(self, perform: Callable[[list[Effect]], None] | None) -> None:
        self._context.perform_now = perform

    @property
    def next_deadline(self) -> int | None:
        """When the next `Tick` is due on the clock of `now_ms`, or None if none is."""
        return self._context.timers.next_due_ms

    def handle(self, event: Event, now_ms: int) -> list[Effect]:
        """Handle one event and return the effects to perform, in order.

        Earlier effects may already have been passed to `perform_now`.

        Args:
            event: The event.
            now_ms: The time on a monotonic clock with an arbitrary origin, in milliseconds.
        """
        context = self._context
        context.now_ms = max(context.now_ms, now_ms)
        context.timers.run(context.now_ms)
        if context.may_leave_early:
            early = self._fast_path.look(event)
            if early is not None:
                context.leave_early(early)
        _HANDLERS[type(event)](self, event)
        if type(event) is not events.Tick:
            self._watermarks.wake()
        self._settle()
        if context.left_early is not None:
            raise FastPathMismatchError(
                f"the fast path performed {context.left_early}, but the engine did not choose it"
            )
        return context.take_effects()

    def statistics(self, now_ms: int = 0) -> EngineStatistics:
        """Return a snapshot of the counters and state, advancing the clock to `now_ms`."""
        self._context.now_ms = max(self._context.now_ms, now_ms)
        budget = self._context.budget
        return EngineStatistics(
            table_revision=self.table.revision,
            now_ms=self._context.now_ms,
            records=budget.records,
            bytes=budget.bytes,
            promised_records=budget.promised_records,
            promised_bytes=budget.promised_bytes,
            calls=sum([runner.calls.open for runner in self._runners.values()]),
            waiting_records=sum([runner.calls.held.rows for runner in self._runners.values()]),
            uncommitted=sum([part.uncommitted for part in self._parts()]),
            dead_letters_pending=len(self._letters),
            lanes=self._links.statistics(),
            edges=self._links.accounts(),
            spills_refused={
                (producer.pipeline, edge): reason
                for (producer, edge), reason in self._context.spills_refused.items()
            },
            stages=dict(self._context.stages),
            watermarks=self._watermarks.statistics(),
            open=self._open_records(),
            backlogs=self._backlogs(),
        )

    def snapshot(self, query: Query) -> Snapshot:
        """Return the journal and the records in flight of the pipeline that a query names."""
        key = query.pipeline, query.incarnation
        found = Snapshot(query, self._context.journal.entries(*key))
        for part in self._parts():
            if part.journal.key != key:
                continue
            names = part.journal.names
            held = [*part.out_edges.held(), *self._letters.held(part.key)]
            if isinstance(part, Runner):
                held += [(state, "", ids_of(frame)) for state, frame in part.calls.held.by_state()]
            elif names.stage == query.source and (one := part.partitions.get(query.partition)):
                found.reader = ReaderPosition(
                    one.term, one.origin.term, one.low_ordinal, one.next_ordinal, one.stable_offsets
                )
            found.held += [(names, *records) for records in held]
        return found

    def service_in_use(self, service_id: str) -> bool:
        """Return whether a service has calls in flight or outputs still retained here."""
        return any(part.in_use for part in self._parts() if part.service_id == service_id)

    def pipelines_held(self) -> set[str]:
        """Return the pipelines with unacknowledged or uncommitted records on this sidecar."""
        held = ((part.key.pipeline, part.open) for part in self._parts())
        return {pipeline for pipeline, one in held if one.records or one.uncommitted}

    def answers_of(self, service_id: str) -> int:
        """Return how many calls a service's process has responded to; 0 if it is down."""
        service = self._services.get(service_id)
        return (
            0 if service is None else self._context.process(service.process or service_id).answers
        )

    def _backlogs(self) -> dict[tuple[str, str], Backlog]:
        found: dict[tuple[str, str], Backlog] = {}
        for part in self._parts():
            part.out_edges.count_into(found)
        return found

    def _open_records(self) -> dict[tuple[str, str], OpenRecords]:
        found: dict[tuple[str, str], OpenRecords] = {}
        for part in self._parts():
            part.out_edges.account_waiting()
            found.setdefault((part.key.pipeline, part.key.stage), OpenRecords()).add(part.open)
        return found

    def _settle(self) -> None:
        """Settle touched parts and deliver local lane messages until no work is left."""
        context = self._context
        asked: dict[Part, None] = {}
        while True:
            while context.touched:
                part = next(iter(context.touched))
                del context.touched[part]
                part.settle()
            while context.fenced:
                self._fence(*context.fenced.pop())
            message = context.take_local()
            if message is not None:
                self._lane_message(LOCAL, message)
            elif context.touched_later:
                context.touched, context.touched_later = context.touched_later, {}
            elif not context.touched and not (context.starved and self._asks_again(asked)):
                break
        if context.draining and not self._drained and self._idle():
            self._drained = context.closing = True
            context.emit(Drained())

    def _asks_again(self, asked: dict[Part, None]) -> bool:
        """Let one part retry whose credit was denied because the budget was exhausted.

        There may be many such parts. Each gets one try per turn, and the tries stop after the first
        that is denied again. The next turn starts with another part.
        """
        context = self._context
        part = next(iter(context.starved))
        refused = bool(asked) and next(reversed(asked)) in context.starved
        if refused or part in asked or context.budget.exhausted:
            return False
        del context.starved[part]
        asked[part] = None
        context.touch(part)
        return True

    def _parts(self) -> list[Reader | Runner]:
        return [*self._runners.values(), *self._readers.values()]

    @property
    def sources_ended(self) -> bool:
        """Whether all records read here are acknowledged by all stages and committed."""
        return self._commits.empty and all(
            reader.empty and reader.out_edges.empty for reader in self._readers.values()
        )

    def _idle(self) -> bool:
        readers = [] if self._context.closing else list(self._readers.values())
        return (
            self._commits.empty
            and not len(self._letters)
            and all(reader.empty and reader.out_edges.empty for reader in readers)
            and all(runner.done_here for runner in self._runners.values())
        )

    # The routing table.

    def _table_changed(self, event: events.TableChanged) -> None:
        table = event.table
        if table.revision <= self.table.revision:
            return
        old, self.table = self.table, table
        self._lane_acceptor.table = table
        here: defaultdict[str, list[InstanceKey]] = defaultdict(list)
        for key in (*self._runners, *self._readers):
            here[key.pipeline].append(key)
        for name, pipeline in old.pipelines.items():
            present = table.pipelines.get(name)
            if present is None:
                self._close_instances(here.pop(name, ()), "the pipeline is no longer assigned here")
            elif present.version != pipeline.version and not present.continues(pipeline):
                reason = "the pipeline's new version has different stages or edges"
                self._close_instances(here.pop(name, ()), reason)
        for name, pipeline in table.pipelines.items():
            if pipeline is not old.pipelines.get(name):
                self._update_pipeline(pipeline, here.get(name, ()))
        self._context.forget_pipelines(table.pipelines)
        self._context.forget_partitions(table.partition_terms())
        self.limits.update()
        self._links.rehello()

    def _update_pipeline(self, pipeline: Pipeline, here: Iterable[InstanceKey]) -> None:
        """Reconcile the running instances, `here`, with a changed pipeline's assignments."""
        mine = {
            InstanceKey(pipeline.name, instance.stage, instance.index): instance
            for instance in pipeline.instances
            if instance.sidecar_id == self.options.sidecar_id
        }
        for key in here:
            instance = mine.get(key)
            present = self._runners.get(key) or self._readers.get(key)
            if present is not None and (instance is None or instance.term != present.term):
                self._close_instance(key, "the instance was reassigned")
        for key, instance in mine.items():
            if instance.term <= self._superseded.get(key, -1):
                continue
            self._update_instance(key, pipeline, instance)

    def _update_instance(self, key: InstanceKey, pipeline: Pipeline, instance: Instance) -> None:
        self._superseded.pop(key, None)
        part: Reader | Runner
        shared = self._context, self._links, self._letters, self._commits
        if pipeline.stages[instance.stage].kind is StageKind.SOURCE:
            reader = self._readers.get(key)
            if reader is None:
                reader = self._readers[key] = Reader(*shared, pipeline=pipeline, instance=instance)
            part = reader
        else:
            runner = self._runners.get(key)
            if runner is None:
                runner = self._runners[key] = Runner(*shared, pipeline=pipeline, instance=instance)
            part = runner
        part.update(pipeline, instance)
        part.service = self._services.get(instance.service_id)

    def _close_instances(self, keys: Iterable[InstanceKey], reason: str) -> None:
        for key in keys:
            self._close_instance(key, reason)

    def _close_instance(self, key: InstanceKey, reason: str) -> None:
        part = self._runners.pop(key, None) or self._readers.pop(key, None)
        if part is not None:
            part.close(reason)
            self._redeliveries.closed(key)
            self._context.touched.pop(part, None)
            self._context.touched_later.pop(part, None)
            self._context.starved.pop(part, None)

    def _fence(self, key: InstanceKey, newer_term: int) -> None:
        """Close a local instance because a peer knows of a newer owner."""
        part = self._runners.get(key) or self._readers.get(key)
        if part is None or part.term >= newer_term:
            return
        self._superseded[key] = newer_term - 1
        self._context.note(
            "an instance has a newer owner; stopping it on this sidecar",
            pipeline=key.pipeline,
            stage=key.stage,
            instance=key.number,
            term=part.term,
            newer_term=newer_term,
        )
        self._close_instance(key, "the instance has a newer owner")

    # Services and their calls.

    def _service_up(self, event: ServiceUp) -> None:
        self._services[event.service_id] = event
        present = {service.process or service.service_id for service in self._services.values()}
        self._context.forget_processes(present)
        self._context.process(event.process or event.service_id).lives()
        for part in self._parts():
            if part.service_id == event.service_id:
                part.service = event
                self._context.touch(part)

    def _service_down(self, event: events.ServiceDown) -> None:
        self._services.pop(event.service_id, None)
        for part in self._parts():
            if part.service_id == event.service_id:
                part.service_down()

    def _call_finished(self, event: events.CallFinished) -> None:
        caller = self._context.callers.get(event.call_id)
        if caller is not None:
            if (event.failures or event.cached) and isinstance(caller, Runner):
                self.limits.finished(caller, event)
            caller.finished(event)

    def _call_failed(self, event: events.CallFailed) -> None:
        caller = self._context.callers.get(event.call_id)
        if caller is not None:
            caller.failed(event)

    # Links and lanes.

    def _link_down(self, event: events.LinkDown) -> None:
        self._context.drop_bundle(event.link)
        self._links.on_down(event.link, event.gone)
        self._lane_acceptor.on_down(event.link)

    def _lane_message(self, link: str, message: LaneMessage) -> None:
        """Handle a bundle's parts in the order that its sender relies on."""
        if message.hello is not None:
            self._lane_acceptor.on_hello(link, message.hello)
        if message.hello_ack is not None:
            self.limits.relay(link)
            self._links.on_ack(link, message.hello_ack)
        for fenced in message.fenced:
            self._links.on_fenced(link, fenced.lane, fenced.newer_term)
        self._links.on_answers(link, message)
        for taken in message.taken:
            self._lane_acceptor.on_taken(link, taken)
        for mark in message.stable:
            self._lane_acceptor.on_stable(link, mark)
        for commit_mark in message.commit_marks:
            self._lane_acceptor.on_commit_mark(link, commit_mark)
        for barrier in message.barriers:
            self._lane_acceptor.on_barrier(link, barrier)
        for said in message.watermarks:
            self._watermarks.hear(link, said)
        if message.pauses:
            self.limits.hear(link, message.pauses)
        for frame in message.data:
            self._lane_acceptor.on_data(link, frame)
        for end in message.ends:
            self._lane_acceptor.on_end(link, end)

    # Sources and positions.

    def _source_opened(self, event: events.SourceOpened) -> None:
        if (reader := self._readers.get(event.source)) is not None:
            reader.opened(event.stream)

    def _source_batch(self, event: events.SourceBatchRead) -> None:
        reader = self._readers.get(event.source)
        if reader is None or not reader.batch(event):
            self._context.return_pushes([event.push] if event.push else [])
        else:
            reader.partitions[event.partition].clock.read_us = event.read_us

    def _source_skipped(self, event: events.SourceSkipped) -> None:
        if (reader := self._readers.get(event.source)) is not None:
            reader.skipped(event)

    def _source_backlog(self, event: events.SourceBacklog) -> None:
        if (reader := self._readers.get(event.source)) is not None:
            reader.note_backlog(event)

    def _source_read_out(self, event: events.SourceFinished | events.SourceRevoked) -> None:
        if (reader := self._readers.get(event.source)) is not None:
            over = reader.finished if type(event) is events.SourceFinished else reader.revoked
            over(event.stream, event.partition)

    def _source_failed(self, event: events.SourceFailed | events.SourcePartitionFailed) -> None:
        if (reader := self._readers.get(event.source)) is None:
            return
        if isinstance(event, events.SourceFailed):
            reader.failed(event.stream, event.reason, event.retry_after_ms)
        else:
            reader.partition_failed(event)

    def _position_committed(self, partition: Partition, commit: PositionCommit) -> None:
        if (reader := self._reader_of(partition)) is not None:
            reader.committed(partition, commit)
        elif (runner := self._runners.get(partition.instance)) is not None:
            runner.take_commit_mark(partition.commit_mark())
            self._context.touch(runner)  # A leaving instance may have waited only for this.

    def _send_barrier(self, instance: InstanceKey, barrier: Barrier) -> None:
        if (reader := self._readers.get(instance)) is not None:
            reader.out_edges.send_barrier(barrier)
        elif (runner := self._runners.get(instance)) is not None:
            runner.send_barrier(barrier)

    def _position_refused(self, partition: Partition, newer_term: int) -> None:
        self._context.note(
            "a partition has a newer owner; stopping it on this sidecar",
            pipeline=partition.key.pipeline,
            stage=partition.key.stage,
            partition=partition.key.partition,
            term=partition.term,
            newer_term=newer_term,
        )
        if (reader := self._reader_of(partition)) is not None:
            reader.fence(partition)
        elif (runner := self._runners.get(partition.instance)) is not None:
            runner.end_of_input.fence(partition)
            runner.ticks.fence(partition)

    def _reader_of(self, partition: Partition) -> Reader | None:
        reader = self._readers.get(partition.instance)
        known = reader is not None and reader.partitions.get(partition.key.partition) is partition
        return reader if known else None

    # Limits, spills and shutdown.

    def _bounds_changed(self, event: events.BoundsChanged) -> None:
        """Apply a new byte limit. Records already retained stay until acknowledged."""
        self._context.budget.bytes_max = event.retained_bytes_max
        for part in self._parts():
            self._context.touch(part)

    def _spill_answered(
        self, event: events.FrameSpilled | events.SpillFailed | events.SpilledRead
    ) -> None:
        spiller = self._context.spills.get(event.number)
        if spiller is not None:
            spiller.answered(event)

    def _stop_reading(self, event: events.StopReading | events.Drain) -> None:
        self._context.reads_no_more = True
        self._context.touch(self._commits)
        for reader in self._readers.values():
            reader.look_at_all()

    def _drain(self, event: events.Drain) -> None:
        self._context.draining = True
        self._context.closing = self._context.closing or event.at_once
        for runner in self._runners.values():
            self._context.touch(runner)
        self._stop_reading(event)


_HANDLERS: dict[type[Event], _Handler] = {
    events.TableChanged: Engine._table_changed,
    events.BoundsChanged: Engine._bounds_changed,
    events.ServiceUp: Engine._service_up,
    events.ServiceDown: Engine._service_down,
    events.LinkUp: lambda engine, e: engine._links.on_up(e.link),
    events.LinkDown: Engine._link_down,
    events.LaneMessageReceived: lambda engine, e: engine._lane_message(e.link, e.message),
    events.SourceOpened: Engine._source_opened,
    events.SourceBatchRead: Engine._source_batch,
    events.SourceSkipped: Engine._source_skipped,
    events.SourceBacklog: Engine._source_backlog,
    events.SourceFinished: Engine._source_read_out,
    events.SourceRevoked: Engine._source_read_out,
    events.SourcePartitionFailed: Engine._source_failed,
    events.SourceFailed: Engine._source_failed,
    events.CallFinished: Engine._call_finished,
    events.CallFailed: Engine._call_failed,
    events.DeadLetterStored: lambda engine, e: engine._letters.on_stored(e.letter_id),
    events.DeadLetterFailed: lambda engine, e: engine._letters.on_failed(e.letter_id, e.reason),
    events.Redeliver: lambda engine, e: engine._redeliveries.begin(e),
    events.FrameSpilled: Engine._spill_answered,
    events.SpillFailed: Engine._spill_answered,
    events.SpilledRead: Engine._spill_answered,
    events.PositionsCommitted: lambda engine, e: engine._commits.on_committed(e),
    events.PositionsFailed: lambda engine, e: engine._commits.on_failed(e.request_id),
    events.SharesGranted: lambda engine, e: engine.limits.granted(e),
    events.StopReading: Engine._stop_reading,
    events.Drain: Engine._drain,
    events.Tick: lambda engine, e: None,  # `handle` has already run the timers.
}
