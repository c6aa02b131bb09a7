"""A running source instance: its stream to the service, its partitions and its credit.

The sidecar drives the source: it opens partitions at a position, grants credit, and reports
committed positions. A stream that breaks or violates the contract is reopened after a backoff, and
each partition resumes after the last batch that arrived. Records lost with the stream were never
counted, so they are simply read again.

A source learns of a commit from `EndedUpTo`, and again whenever the partition is opened. A source
that hears early learns of the low mark instead, so that it depends on no router.

A tombstone for an oversize record takes an ordinal like any other record, and becomes a dead
letter. Tables wait until their cuts are durable (`held_tables`).

A source may have thousands of partitions, so the work per event does not depend on their number.
When the reader settles, it visits only the partitions whose state has changed.
"""

from __future__ import annotations

from functools import partial
from itertools import islice

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.account.statistics import OpenRecords
from conveyor_sidecar.core.context import LOCAL, EngineContext
from conveyor_sidecar.core.edges.edge_sender import LaneTransport
from conveyor_sidecar.core.edges.out_edges import OutEdges
from conveyor_sidecar.core.effects import (
    CloseSource,
    EndedUpTo,
    GrantSourceCredit,
    OpenPartition,
    OpenSource,
    PartitionCompleted,
    PartitionReleased,
    PositionCommit,
    RevokePartition,
)
from conveyor_sidecar.core.event_time.source_watermark import SourceWatermark
from conveyor_sidecar.core.events import (
    FailureKind,
    ServiceUp,
    SourceBacklog,
    SourceBatchRead,
    SourcePartitionFailed,
    SourceSkipped,
)
from conveyor_sidecar.core.journal.journal import StageJournal
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.credit import Credit
from conveyor_sidecar.core.source.batches import (
    Batch,
    BatchRejected,
    number_batch,
    number_record,
    with_tombstones,
)
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.source.held_tables import HeldTables
from conveyor_sidecar.core.source.partition import InFlight, Partition, PartitionState, Reading
from conveyor_sidecar.core.stage.dead_letters import PendingDeadLetters
from conveyor_sidecar.core.stage.retry import backoff_ms
from conveyor_sidecar.core.table import (
    NO_CUTS,
    Instance,
    InstanceKey,
    PartitionKey,
    Pipeline,
    RetryPolicy,
    Stage,
    TableOutput,
)
from conveyor_sidecar.core.timers import Timer

_REJECTED_AGAIN_MS = 60_000
"""A permanently failed partition is retried after this time, in case an operator has fixed it."""

_SLOW_FAILURE_MAX_MS = 30_000
"""A retry that fails within this time is assumed never to have worked; see `_unread`."""

_CONNECT_MS = 2_000
"""A new reader, as after every checkpoint, has this long before it reports a missing service."""

OPENED_MAX = 256
"""The maximum number of partitions opened in one turn; the rest follow in later turns."""


class Reader:
    """A source instance that this sidecar runs.

    Args:
        context: The engine's context.
        carrier: The links.
        letters: The dead letters waiting to be stored.
        commits: Commits the positions.
        pipeline: The pipeline's current version.
        instance: The assignment.
    """

    def __init__(
        self,
        context: EngineContext,
        carrier: LaneTransport,
        letters: PendingDeadLetters,
        commits: Commits,
        *,
        pipeline: Pipeline,
        instance: Instance,
    ) -> None:
        self.key = InstanceKey(pipeline.name, instance.stage, instance.index)
        self.term = instance.term
        self.service_id = instance.service_id
        self.stage: Stage = pipeline.stages[instance.stage]
        self.service: ServiceUp | None = None
        self.partitions: dict[str, Partition] = {}
        self._context = context
        self._assigned_ms = context.now_ms
        self._records_max = context.records_max(self.stage)
        self._letters = letters
        self._commits = commits
        self._counters = context.counters(self.key)
        self.journal = StageJournal(context.journal, pipeline, instance.stage)
        self.out_edges = OutEdges(context, carrier, letters, self)
        self.watermark = SourceWatermark()
        self._custody = InFlight()
        self._tables = HeldTables(context, commits)
        self._changed: dict[Partition, None] = {}
        self._wanted: dict[Partition, None] = {}  # Closed and waiting to be opened.
        self._failed: dict[Partition, None] = {}
        self._doubted_ms: dict[Partition, int] = {}  # See `_unread`.
        self._released: dict[Partition, None] = {}
        self._backlogs: dict[str, int] = {}
        self._lags: dict[str, PolicyReport] = {}
        self._opening: Timer | None = None
        self._marking: Timer | None = None
        self._stream: int | None = None
        self._credit: Credit | None = None
        self._revoking: set[str] = set()
        self._fenced: dict[str, int] = {}
        self._failures = 0
        self._problem = ""
        self._reopen: Timer | None = None
        self._policy = RetryPolicy(
            backoff_ms=context.options.reconnect_min_ms,
            backoff_max_ms=context.options.reconnect_max_ms,
        )

    @property
    def empty(self) -> bool:
        """Whether all records read are acknowledged."""
        return not self._custody.readings

    @property
    def in_use(self) -> bool:
        """Whether any of the service's records is unacknowledged or uncommitted."""
        custody = self._custody
        return bool(custody.readings or custody.uncommitted or custody.ends)

    @property
    def uncommitted(self) -> int:
        """The number of acknowledged rows whose position is not known to be committed.

        It is at least 1 while a position is uncommitted, even if that only skips a gap.
        """
        custody = self._custody
        return max(custody.uncommitted_rows, 1) if custody.uncommitted else 0

    @property
    def open(self) -> OpenRecords:
        """The records that were read and are not yet acknowledged."""
        custody = self._custody
        found = OpenRecords(custody.records, custody.bytes, custody.since_ms)
        if self._tables.used:
            found.records += sum([reading.more_rows for reading in custody.readings])
            found.cut_since_ms = self._tables.since_ms
        found.uncommitted = self.uncommitted
        found.released = [partition.key.partition for partition in self._released]
        if unread := self._unread():
            found.unread = len(unread)
            found.problem = f"partition {unread[0].key.partition}: {unread[0].problem}"
        elif self.service is not None:  # Otherwise the figures are out of date.
            found.policies += self._lags.values()
        if self._backlogs:
            found.source_backlog = sum(self._backlogs.values())
        found.refused = self._letters.refused(self.key)
        found.policies += self.out_edges.policy_reports()
        is_new = self._context.now_ms < self._assigned_ms + _CONNECT_MS
        found.deserted = int(self.service is None and bool(self.partitions) and not is_new)
        if self._reopen is not None:
            found.unread, found.problem = len(self.partitions), self._problem
        return found

    def _unread(self) -> list[Partition]:
        """Return the partitions that wait for a retry, or whose retry will probably fail too.

        A source may need a long timeout to fail. If the previous retry failed, the current one
        therefore counts as failing until it makes progress, or has lasted twice as long.
        """
        now_ms = self._context.now_ms
        return [*self._failed] + [
            one
            for one, for_ms in self._doubted_ms.items()
            if one.reading and one.failures and now_ms < one.opened_ms + for_ms
            if one not in self._failed
        ]

    @property
    def blocked(self) -> bool:
        """Whether no record can arrive, because there is no stream or no credit."""
        return self._credit is None or self._credit.exhausted

    def update(self, pipeline: Pipeline, instance: Instance) -> None:
        """Apply a newer table to the same assignment."""
        before, self.stage = self.stage, pipeline.stages[instance.stage]
        self.service_id = instance.service_id
        if _call_values(self.stage) != _call_values(before):
            # The next stream carries the new values and resumes where this one stopped.
            self._close_stream()
        self.out_edges.update(pipeline)
        mine = pipeline.partitions_of(self.key)
        for name, partition in list(self.partitions.items()):
            assigned = mine.get(name)
            if assigned is None or assigned.term > partition.term:
                self.drop(partition)
        for name, assigned in mine.items():
            known = self.partitions.get(name)
            if known is not None:
                known.draining = assigned.draining
            elif not assigned.finished and assigned.term > self._fenced.get(name, -1):
                key = PartitionKey(self.key.pipeline, self.key.stage, name)
                stable, left_off = self.stage.stable_offsets, self._context.left_off.get(key)
                self.partitions[name] = Partition(
                    key,
                    assigned,
                    stable,
                    self._reading_ended,
                    self._custody,
                    left_off=left_off,
                    awaits_marks=pipeline.is_exactly_once,
                )
                self._send_mark(self.partitions[name])  # It marks which records are replays.
        self.look_at_all()

    def keeps_ids(self, frame: Frame) -> bool:
        """See `dead_letters.DeadLetterOwner`; this reader sends commit marks."""
        return True

    def look_at_all(self) -> None:
        """Mark all partitions as changed, so that they are visited in this turn."""
        self._changed.update(dict.fromkeys(self.partitions.values()))
        self.watermark.changed.update(self._changed)
        self._context.touch(self)

    def drop(self, partition: Partition) -> None:
        """Stop reading a partition that has another owner, and abandon its records."""
        if self.partitions.get(partition.key.partition) is not partition:
            return
        del self.partitions[partition.key.partition]
        self._backlogs.pop(partition.key.partition, None)
        self._lags.pop(partition.key.partition, None)
        if partition.pushed:
            self._send_mark(partition, stops=True)
        self._revoke(partition)
        self._doubted_ms.pop(partition, None)
        for known in (self._wanted, self._failed, self._released):
            known.pop(partition, None)
        self.watermark.changed[partition] = None
        self._context.left_off[partition.key] = partition.left_off()
        self._context.return_pushes(partition.open_pushes)
        self._context.budget.records -= partition.drop()
        self._tables.drop(partition)
        self._context.touch(self)

    def fence(self, partition: Partition) -> None:
        """Drop a partition whose commit was rejected, until it is assigned a newer term."""
        self._fenced[partition.key.partition] = partition.term
        self.drop(partition)

    def close(self, reason: str) -> None:
        """End the assignment."""
        for partition in list(self.partitions.values()):
            self.drop(partition)
        self._close_stream()
        for timer in (self._reopen, self._opening, self._marking):
            if timer is not None:
                timer.cancel()
        self.out_edges.close(reason)
        self._letters.forget(self.key)

    def service_down(self) -> None:
        """Close the stream. All partitions are reopened when the service returns."""
        self.service = None
        self._close_stream()
        for partition in self.partitions.values():
            self._again(partition, partition.failures)

    def opened(self, stream: int) -> None:
        """Note that the stream is open."""
        if stream == self._stream:
            self._context.touch(self)

    def batch(self, event: SourceBatchRead) -> bool:
        """Accept a batch if its partition is being read, and return whether it was accepted."""
        if event.stream != self._stream or self._credit is None:
            return False
        without_credit = self._credit.used_up
        count = len(event.lengths) // 4
        size = len(event.body)
        if event.oversize:
            size += sum([len(one.record) for one in event.oversize])
        self._credit.receive(count + len(event.oversize), size)
        self._context.touch(self)
        partition = self.partitions.get(event.partition)
        if partition is None or event.partition in self._revoking:
            return False
        if without_credit or not partition.reading:
            how = "without credit" if without_credit else "without being asked"
            self.failed(event.stream, f"it sent records of partition {event.partition!r} {how}", 0)
            return False
        return self._take(partition, event, count, size)

    def only_record(self, event: SourceBatchRead) -> Frame | None:
        """Predict the frame that `batch` makes of a single record; None if uncertain."""
        partition = self.partitions.get(event.partition)
        if (
            event.stream != self._stream
            or partition is None
            or not partition.reading
            or partition.cuts is not None
            or event.partition in self._revoking
            or self._credit is None
            or self._credit.used_up
        ):
            return None
        return number_record(
            event, partition.origin, partition.next_ordinal, partition.stable_offsets
        )

    def skipped(self, event: SourceSkipped) -> None:
        """Advance a position without records. It is committed after earlier batches.

        An empty gap only changes the position at which this sidecar reopens the partition, because
        the routers ignore a commit that does not advance.
        """
        partition = self._current(event.stream, event.partition)
        if partition is None or (event.next_offset is None) == partition.stable_offsets:
            return
        self._doubted_ms.pop(partition, None)
        if event.next_offset is None or event.next_offset >= partition.next_ordinal:
            partition.advance(event.next_offset, event.position, self._context.now_ms)

    def note_backlog(self, event: SourceBacklog) -> None:
        """Keep a partition's latest backlog for the statistics."""
        if self._current(event.stream, event.partition) is None:
            return
        if event.lag is None:
            self._backlogs[event.partition] = event.records
        else:
            self._lags[event.partition] = event.lag

    def finished(self, stream: int, name: str) -> None:
        """Note that a bounded partition has no more records."""
        partition = self._current(stream, name)
        if partition is not None:
            partition.read_to_end()
            if name in self._backlogs:
                self._backlogs[name] = 0
            self._commits.add(partition)
            self._look_at(partition)

    def revoked(self, stream: int, name: str) -> None:
        """Note that the source has stopped reading a partition."""
        if stream != self._stream:
            return
        self._revoking.discard(name)
        partition = self.partitions.get(name)
        if partition is None:
            return
        if partition.state is PartitionState.REVOKING:
            partition.state = PartitionState.CLOSED
        self._look_at(partition)

    def partition_failed(self, event: SourcePartitionFailed) -> None:
        """Schedule a retry of a partition that the source cannot read."""
        partition = self._current(event.stream, event.partition)
        if partition is None:
            return
        self._context.note(
            "a source cannot read a partition",
            pipeline=self.key.pipeline,
            stage=self.key.stage,
            partition=event.partition,
            kind=event.kind.value,
            reason=event.reason,
        )
        took_ms = self._context.now_ms - partition.opened_ms
        is_repeated = partition.failures > 0 and took_ms <= _SLOW_FAILURE_MAX_MS
        self._doubted_ms[partition] = 2 * took_ms if is_repeated else 0
        partition.fail(event.reason)
        self._look_at(partition)
        tries, wait = partition.failures, _REJECTED_AGAIN_MS
        if event.kind is not FailureKind.REJECT:
            wait = backoff_ms(self._policy, tries, event.retry_after_ms, self._context.chance)
        self._context.timers.at(self._context.now_ms + wait, lambda: self._again(partition, tries))

    def failed(self, stream: int, reason: str, retry_after_ms: int) -> None:
        """Close a failed stream and schedule a new one."""
        if stream != self._stream:
            return
        self._context.note(
            "the stream to a source failed; reopening it",
            pipeline=self.key.pipeline,
            stage=self.key.stage,
            service=self.service_id,
            reason=reason,
        )
        self._close_stream()
        self._problem = reason
        self._failures += 1
        wait = backoff_ms(self._policy, self._failures, retry_after_ms, self._context.chance)
        self._reopen = self._context.timers.at(self._context.now_ms + wait, self._reopen_now)

    def settle(self) -> None:
        """Send queued records, open and revoke partitions, and grant credit."""
        self.out_edges.pump()
        if self._context.has_bundle(LOCAL):
            self._context.touch_later(self)  # Let the local consumer's call start first.
            return
        if self._changed:
            self._look_at_changed()
        if (
            self._stream is None
            and self._wanted
            and self.service is not None
            and self._reopen is None
        ):
            self._open_stream()
        if self._stream is None:
            return
        if self._wanted and self._opening is None:
            self._open_wanted(self._stream)
        self._grant(self._stream)

    def committed(self, partition: Partition, commit: PositionCommit) -> None:
        """Tell the source and the downstream services that a position is committed."""
        self._tables.release(partition)
        if not self._hears_early:
            self._tell_ended(partition, commit.position)
        self._send_mark(partition)
        if commit.finished:
            self._context.emit(PartitionCompleted(partition.key))
        if partition.draining:
            self._changed[partition] = None
        self._context.touch(self)

    @property
    def _hears_early(self) -> bool:
        """A replay with stable offsets needs the records up to the commit, so it never applies."""
        service = self.service
        return service is not None and service.hears_early and not self.stage.stable_offsets

    def _tell_ended(self, partition: Partition, position: bytes) -> None:
        if self._stream is not None and position:
            self._context.emit(EndedUpTo(self.key, self._stream, partition.key.partition, position))

    def _take(self, partition: Partition, event: SourceBatchRead, count: int, size: int) -> bool:
        """Validate, number and send a batch. Return False if it is invalid."""
        try:
            batch = number_batch(
                event, partition.origin, partition.next_ordinal, partition.stable_offsets
            )
            has_cuts = batch.cut is not None or partition.cuts is not None
            if has_cuts:
                self._check_cut(partition, batch)
        except BatchRejected as refused:
            self.failed(event.stream, f"partition {event.partition!r}: {refused}", 0)
            return False
        self._failures = 0
        total = count + len(event.oversize)
        first = partition.next_ordinal
        reading = partition.read(total, size, batch.end, event.position)
        reading.since_ms, reading.push = self._context.now_ms, event.push
        reading.event_time_us = event.event_time_us
        self._context.budget.records += total
        if batch.cut is not None:
            reading.more_rows = batch.cut.rows - total
        self._counters.read += total + reading.more_rows
        self.watermark.changed[partition] = None
        if has_cuts:
            self._tables.submit(partition, batch, partial(self._send, batch, reading, first))
        else:
            self._send(batch, reading, first)
        return True

    def _check_cut(self, partition: Partition, batch: Batch) -> None:
        """Raise `BatchRejected` if a batch is not in the form that the source was asked for."""
        cuts, cut, frame = partition.cuts, batch.cut, batch.frame
        if self.stage.table_output is TableOutput.ROWS:
            if cut is not None:
                raise BatchRejected("the source sent tables, but `table_output` asks for rows")
        elif cuts is not None and frame.count:
            first, end, rows = cut or (frame.offsets[0], frame.offsets[-1] + 1, 0)
            cuts.check(first, end, rows, partition.next_ordinal)

    def _send(self, batch: Batch, reading: Reading, first: int) -> None:
        tracked = TrackedFrame(batch.frame, (reading,))
        for named, failure in batch.named:
            nothing = tracked.fork(batch.frame.select([]))
            self._letters.add(self, nothing, (failure,), named)
        frame, span = batch.frame, (first, batch.end, batch.cut)
        routing = self.out_edges.spread(tracked, frame, []) if frame.count else None
        if batch.named:
            frame, routing = with_tombstones(batch), routing or self.out_edges.to_all(frame)
        self.journal.add(self._context.now_ms, "read", frame, routing=routing, about=span)
        tracked.release()

    def _reading_ended(self, partition: Partition, reading: Reading, passed: int) -> None:
        if partition.dropped:
            return
        self._context.budget.records -= passed
        latency_ms = self._context.now_ms - reading.since_ms
        self._counters.latency.add(latency_ms, reading.records + reading.more_rows)
        if reading.push:
            self._context.end_push(reading.push, _dead_places(reading), reading.outcome_unknown)
        if self._credit is not None:
            self._credit.drain.add(reading.records, reading.size, self._context.now_ms)
        if self._hears_early and (passed or partition.empty):
            self._tell_ended(partition, partition.low_position)
        if partition.due or partition.is_committed_to_end:
            self.out_edges.raise_stable(partition.origin, partition.low_ordinal)
            self._commits.add(partition)
            if partition.pushed:
                self._mark_pushed(partition)
        self.watermark.changed[partition] = None
        if partition.draining:
            self._changed[partition] = None
        self._context.touch(self)

    def _send_mark(self, partition: Partition, *, stops: bool = False) -> None:
        stops = stops or self._context.reads_no_more
        self.out_edges.send_commit_mark(partition.commit_mark(stops=stops))

    def _mark_pushed(self, partition: Partition) -> None:
        """Send a pushed partition's mark, rate-limited because it commits after every batch."""

        def send() -> None:
            self._marking = None
            self._send_mark(partition)

        if not self._wants(partition):
            self._send_mark(partition)
        elif self._marking is None:
            due_ms = self._context.now_ms + self._context.options.commit_interval_ms
            self._marking = self._context.timers.at(due_ms, send)

    def _current(self, stream: int, name: str) -> Partition | None:
        """Return the partition that a source's message names, if it is being read."""
        partition = self.partitions.get(name)
        if stream != self._stream or name in self._revoking or partition is None:
            return None
        return partition if partition.reading else None

    def _look_at(self, partition: Partition) -> None:
        """Mark a partition as changed, so that it is visited in this turn."""
        self._changed[partition] = self.watermark.changed[partition] = None
        self._context.touch(self)

    def _look_at_changed(self) -> None:
        """Revoke, release or queue for opening each partition that has changed."""
        changed, self._changed = self._changed, {}
        for partition in changed:
            if partition.dropped:
                continue
            wanted = self._wants(partition)
            if partition.reading and not wanted:
                self._revoke(partition)
                self._send_mark(partition)
            if partition.release():
                self._context.emit(PartitionReleased(partition.key))
            closed = partition.state is PartitionState.CLOSED
            # A partition that is still being revoked is visited again afterwards.
            opens = wanted and closed and partition.key.partition not in self._revoking
            _mark(self._wanted, partition, opens)
            _mark(self._failed, partition, partition.state is PartitionState.FAILED)
            _mark(self._released, partition, partition.released)

    def _open_wanted(self, stream: int) -> None:
        """Open up to `OPENED_MAX` partitions, and schedule the rest."""
        for partition in list(islice(self._wanted, OPENED_MAX)):
            del self._wanted[partition]
            self._open_partition(stream, partition)
        if self._wanted:
            self._opening = self._context.timers.at(self._context.now_ms, self._open_more)

    def _open_more(self) -> None:
        self._opening = None
        self._context.touch(self)

    def _wants(self, partition: Partition) -> bool:
        return not (
            self._context.reads_no_more
            or partition.draining
            or partition.state in (PartitionState.FINISHED, PartitionState.FAILED)
        )

    def _open_stream(self) -> None:
        self._stream = next(self._context.numbers)
        context = self._context
        self._credit = Credit(context.options, context.budget, context.now_ms, self._records_max)
        config, output = self.stage.config, self.stage.table_output
        context.emit(OpenSource(self.key, self._stream, self.term, self.service_id, config, output))

    def _close_stream(self) -> None:
        if self._stream is None:
            return
        self._context.emit(CloseSource(self.key, self._stream))
        self._stream = None
        self._revoking.clear()
        if self._credit is not None:
            self._credit.close()
            self._credit = None
        for partition in self.partitions.values():
            if partition.state in (PartitionState.READING, PartitionState.REVOKING):
                partition.state = PartitionState.CLOSED
        self.look_at_all()

    def _open_partition(self, stream: int, partition: Partition) -> None:
        partition.state, partition.opened_ms = PartitionState.READING, self._context.now_ms
        cuts = partition.cuts
        self.watermark.changed[partition] = None
        self._context.emit(
            OpenPartition(
                self.key,
                stream,
                partition.key.partition,
                partition.term,
                partition.position,
                partition.from_start,
                NO_CUTS if cuts is None else cuts.binding(partition.next_ordinal),
                partition.low_position if self._hears_early else partition.committed_position,
            )
        )

    def _revoke(self, partition: Partition) -> None:
        if self._stream is None or not partition.reading:
            return
        name = partition.key.partition
        partition.state = PartitionState.REVOKING
        self.watermark.changed[partition] = None
        self._revoking.add(name)
        self._context.emit(RevokePartition(self.key, self._stream, name))

    def _grant(self, stream: int) -> None:
        credit = self._credit
        assert credit is not None
        if self._context.reads_no_more:
            return
        held = self._custody.records
        blocked = self.out_edges.blocked
        if self._tables.used and (blocked or self._tables.full):
            return  # A few tables fill the budget, so withholding credit in records is not enough.
        room = 0 if blocked else self._records_max - held - credit.promised_records
        credit.drain.is_bursty = self.stage.queue_records is not None
        if credit.renew(0, 0, room, idle=not held and not blocked, reach=self.stage.queue_records):
            self._context.emit(
                GrantSourceCredit(self.key, stream, credit.records_limit, credit.bytes_limit)
            )
        if credit.exhausted and room > 0 and self._context.budget.tight:
            self._context.starved[self] = None

    def _again(self, partition: Partition, failures: int) -> None:
        if partition.state is PartitionState.FAILED and partition.failures == failures:
            partition.state = PartitionState.CLOSED
            self._look_at(partition)

    def _reopen_now(self) -> None:
        self._reopen = None
        self._context.touch(self)


def _call_values(stage: Stage) -> tuple[object, ...]:
    """Return the values that a source receives only when its stream is opened."""
    return stage.config, stage.table_output, stage.seeks


def _dead_places(reading: Reading) -> tuple[int, ...]:
    """Return the indexes of the dead-lettered records in a pushed batch, which has no gaps."""
    first, own = reading.end_ordinal - reading.records, reading.partition.origin
    places = [offset - first for origin, offset in reading.dead_letters if origin == own]
    return tuple(sorted(place for place in places if 0 <= place < reading.records))


def _mark(those: dict[Partition, None], partition: Partition, belongs: bool) -> None:
    """Add a partition to `those` or remove it."""
    if belongs:
        those[partition] = None
    else:
        those.pop(partition, None)
