"""A running transform or sink instance.

Records arrive on lanes (`incoming_lanes`), are queued and passed to the service (`calls`), and the
outputs leave on edges (`out_edges`). A sink's records end when it has written them. A sink instance
checks for duplicates before it calls the service (`deduplication`).

The runner starts no call while its outgoing edges are full, because a transform that produces
faster than its consumers accept would otherwise exhaust the process's memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter
from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sdk.carrier.errors import MalformedFrame
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.outputs import derive, derive_one
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sdk.carrier.upstream import with_upstream
from conveyor_sidecar.core.account.statistics import OpenRecords
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.edge_sender import LaneTransport
from conveyor_sidecar.core.edges.order import overtakers, without_records
from conveyor_sidecar.core.edges.out_edges import OutEdges
from conveyor_sidecar.core.effects import CallService, InstanceReleased
from conveyor_sidecar.core.event_time.emitted_watermark import EmittedWatermark
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    Outputs,
    ServiceUp,
)
from conveyor_sidecar.core.journal.journal import Routing, StageJournal
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.lanes.deduplication import SeenRecords
from conveyor_sidecar.core.lanes.incoming_lanes import IncomingLanes
from conveyor_sidecar.core.lanes.lane import LaneConsumer, Receipt
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.lanes.partial_acks import apart
from conveyor_sidecar.core.protection.retry_budget import updated_budget
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.stage.bad_rows import rows_problem
from conveyor_sidecar.core.stage.calls import Calls
from conveyor_sidecar.core.stage.canary_meter import CanaryMeter
from conveyor_sidecar.core.stage.dead_letters import PendingDeadLetters
from conveyor_sidecar.core.stage.dead_outputs import dead_outputs, live_outputs
from conveyor_sidecar.core.stage.end_of_input import EndOfInput, asks_on, has_control_records
from conveyor_sidecar.core.stage.nacks import Nacks
from conveyor_sidecar.core.stage.response_checks import failures_problem, outputs_problem
from conveyor_sidecar.core.stage.service_marks import ServiceMarks
from conveyor_sidecar.core.stage.ticks import Ticks
from conveyor_sidecar.core.table import Instance, InstanceKey, Pipeline, Stage, StageKind

WAITS_FOR_TABLES = "waits for a service that accepts tables"
"""The problem that a stage reports while it holds tables; `conveyor why` recognizes it."""


class Runner:
    """A transform or sink instance that this sidecar runs.

    Args:
        context: The engine's context.
        carrier: The links, for outgoing lanes.
        letters: The dead letters waiting to be stored.
        commits: Commits the positions of the end of input.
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
        self.leaves = False
        self._released = False
        self._names_upstream = False
        self._context = context
        self._letters = letters
        self._counters = context.counters(self.key)
        self.journal = StageJournal(context.journal, pipeline, instance.stage)
        self.incoming_lanes = IncomingLanes(context, self)
        self.nacks = Nacks(context, self)
        self.meter: CanaryMeter | None = None
        self.calls = Calls(context, letters, self)
        self.out_edges = OutEdges(context, carrier, letters, self)
        self.end_of_input = EndOfInput(context, commits, self)
        self.ticks = Ticks(context, commits, self)
        self.given_out = EmittedWatermark()
        self._seen = SeenRecords() if self.stage.kind is StageKind.SINK else None
        self.marks = ServiceMarks(context, self)
        self.alone = True
        self.is_canary = False

    @property
    def empty(self) -> bool:
        """Whether the instance holds no records and has no call for marks in flight."""
        has_records = self.incoming_lanes.records or not (
            self.calls.held.empty and self.out_edges.empty
        )
        return not has_records and not self.marks.is_busy

    @property
    def done_here(self) -> bool:
        """Whether nothing is in flight, and any queued records will not be processed here."""
        idle = self.leaves or self._context.closing or self.service is None
        return self.empty or (idle and not self.in_use)

    @property
    def in_use(self) -> bool:
        """Whether calls are in flight, or their results are still retained or unreported."""
        return (
            not self.rests
            or self.marks.is_busy
            or self._letters.pending(self.key)
            or self.incoming_lanes.owes_word
            or bool(self.end_of_input.custody.uncommitted or self.end_of_input.custody.ends)
            or bool(self.ticks.custody.uncommitted)
        )

    @property
    def rests(self) -> bool:
        """Whether no call is in flight and all outputs are acknowledged."""
        return not self.calls.open and self.out_edges.empty

    @property
    def watermark_us(self) -> int | None:
        """See `held_records.CallOwner`. After the end of input, every record is late."""
        if self.end_of_input.is_over:
            return HIGHEST_WATERMARK_US
        return self._context.watermarks.get(self.key)

    @property
    def within_reach(self) -> int:
        """See `incoming_lanes.IncomingLanesOwner`."""
        return self.calls.within_reach

    @property
    def uncommitted(self) -> int:
        """The number of acknowledged end-of-input records and ticks that may be uncommitted."""
        return self.end_of_input.custody.uncommitted + self.ticks.uncommitted

    @property
    def open(self) -> OpenRecords:
        """The unacknowledged records: received ones, end-of-input records and ticks."""
        found = self.incoming_lanes.open_records
        asked = self.end_of_input.custody
        found.add(OpenRecords(asked.records, asked.bytes, asked.since_ms, asked.uncommitted))
        ticks = self.ticks.custody
        found.add(OpenRecords(ticks.records, ticks.bytes, ticks.since_ms, self.ticks.uncommitted))
        self.calls.account_busy_time()
        found.in_hand = self.calls.held.rows
        found.put_off, found.calls = self.calls.retries.put_off, self.calls.open
        found.call_since_ms = self.calls.held.since_ms
        found.stalled_since_ms = self.calls.held.stalled_since_ms
        found.refused = self._letters.refused(self.key)
        found.policies += self.out_edges.policy_reports()
        found.policies += self.calls.retries.breaker.reports(self.calls.held.rows)
        if self.calls.retries.retry_budget is not None:
            found.policies.append(self.calls.retries.retry_budget.report())
        found.deserted = int(self.service is None and found.records > 0)
        if self.service is not None and self.calls.holds_tables_for(self.service):
            found.problem = WAITS_FOR_TABLES
        if self.calls.throttle is not None:
            found.policies.extend(self.calls.throttle.reports())
        if self.meter is not None:
            found.policies.append(self.meter.report(found.stalled_since_ms, self._context.now_ms))
        found.released = [str(self.key.number)] if self._released else []
        return found

    def update(self, pipeline: Pipeline, instance: Instance) -> None:
        """Apply a newer table to the same assignment."""
        self.stage = pipeline.stages[instance.stage]
        self.service_id = instance.service_id
        peers = pipeline.size_of(instance.stage)
        self.alone = peers < 2
        # A canary that the manifest no longer names is still distrusted while it drains.
        is_ending = instance.leaving or instance.deserted
        self.is_canary = instance.canary or (self.is_canary and is_ending)
        role = self.stage.trial, self.is_canary
        if not self.stage.trial or (self.is_canary and instance.leaving):
            self.meter = None
        elif self.meter is None or self.meter.role != role:
            self.meter = CanaryMeter(self._counters, *role)
        # A released instance may be removed at any moment, even if all the others are now leaving
        # too.
        self.leaves = pipeline.gives_up(instance) or (instance.leaving and self._released)
        self.out_edges.update(pipeline)
        self.calls.retries.breaker.update(None if self.is_canary else self.stage.breaker, peers)
        self.calls.retries.retry_budget = updated_budget(
            self._context, self.calls.retries.retry_budget, self.stage.retry_budget
        )
        self.incoming_lanes.update(pipeline)
        self.ticks.update(pipeline)
        self.end_of_input.update(pipeline)
        self._context.touch(self)

    def close(self, reason: str) -> None:
        """End the assignment and discard all records, which their senders still retain."""
        self.end_of_input.close()
        self.ticks.close()
        self.nacks.close()
        self.calls.close()
        self.marks.close()
        self.out_edges.close(reason)
        self._context.budget.records -= self.incoming_lanes.records
        self.incoming_lanes.close()
        self._letters.forget(self.key)

    def discard(self, tracked: TrackedFrame) -> bool:
        """Return whether to skip abandoned records, which only a transform may do.

        A sink must finish every record that it has seen. Ordered records are never skipped, because
        later ones would overtake them.
        """
        return self._seen is None and tracked.abandoned and not tracked.frame.key_hashes_column

    def receive(self, lane: LaneConsumer, frame: Frame) -> None:
        """Accept a frame from a lane."""
        receipt = self.incoming_lanes.accept(lane, frame)
        if receipt is not None and not (self.nacks.recalled and self.nacks.bounce(receipt, frame)):
            if self._names_upstream:
                frame = with_upstream(frame, lane.name.producer.stage)
            self.take(frame, receipt)

    def take(self, frame: Frame, ack: PendingAck) -> None:
        """Accept records into the stage; `ack` ends with them."""
        self._counters.received += frame.rows
        if self._seen is not None:
            frame = self._unseen(self._seen, frame, ack)
        frame = self._letters.without_stored(self.key, frame, ack)
        if frame.count:
            attempt = min(frame.attempt, self.stage.retry.attempts)
            self.calls.add(TrackedFrame(frame, (ack,), attempt))
        else:
            ack.release()

    def gave_back(self, frame: Frame) -> None:
        """See `nacks.NackOwner`."""
        self._counters.abandoned += frame.rows
        if self._seen is not None:
            self._seen.forget(frame)

    def try_here(self, tracked: TrackedFrame) -> None:
        """See `nacks.NackOwner`."""
        self._counters.received += tracked.frame.rows
        if self._seen is not None:
            tracked.frame = self._unseen(self._seen, tracked.frame, tracked.acks[0])
        if tracked.frame.count:
            self.calls.add(tracked)
        else:
            tracked.release()

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Stop tracking records below the mark, and pass it downstream."""
        if self._seen is not None:
            self._seen.raise_stable(origin, below)
        if self.service is not None and self.service.transactional:
            self.marks.stable.rise(origin, below)
        self.out_edges.raise_stable(origin, below)

    def keeps_ids(self, frame: Frame) -> bool:
        """See `dead_letters.DeadLetterOwner`."""
        return self.marks.follow_commits(frame.origins)

    def take_commit_mark(self, mark: CommitMark) -> None:
        """Pass a commit mark to the service and downstream."""
        self.marks.update(mark)
        self.out_edges.send_commit_mark(mark)

    def send_barrier(self, barrier: Barrier) -> None:
        """Hold a barrier until this service and those downstream have the marks so far."""
        if not (self.leaves or self._context.closing):
            self.marks.hold(barrier)
        self.out_edges.send_barrier(barrier)

    def finished(self, event: CallFinished) -> None:
        """Handle the service's response to a call."""
        if not self.ticks.may_overtake:
            self.given_out.answered(event.given_out_us)
        self.marks.answered(event)
        if not event.failures and self.stage.kind is StageKind.TRANSFORM:
            self._all_handled(event)
            return
        failures = event.failures
        untouched = {one.index for one in failures if one.kind is FailureKind.NOT_BEGUN}
        together = sum([one.shared for one in failures])
        tracked = self.calls.take(event.call_id, untouched=len(untouched), together=together)
        if tracked is None:
            return
        count = tracked.frame.count
        if len(untouched) == count:  # The service started no record, so back off.
            failures = tuple([replace(one, kind=FailureKind.BUSY) for one in failures])
            untouched.clear()
        again = untouched
        problem = failures_problem(count, failures) or rows_problem(tracked.frame, failures)
        if not problem and (failures or self.calls.retries.breaker.is_watching):
            failures = self.calls.retries.breaker.review(tracked, failures)
        if not problem and failures and tracked.frame.key_hashes_column:
            last_attempt = tracked.attempt >= self.stage.retry.attempts
            # Every record that a canary fails is delivered again, like a busy one.
            held = [replace(one, kind=FailureKind.BUSY) for one in failures if self.is_canary]
            again = untouched | overtakers(tracked.frame, held or failures, last_attempt)
        if again:
            failures = tuple([failure for failure in failures if failure.index not in again])
        if not problem and self.stage.kind is StageKind.TRANSFORM:
            outputs = event.outputs
            problem = outputs_problem(count, outputs, event.failures, self.out_edges.consumers)
            if not problem and outputs is not None:
                outputs = without_records(outputs, again) if again else outputs
                problem = self._pass_on(tracked, outputs, again, failures)
        if problem:
            self._broke_contract(tracked, problem)
            return
        if self.stage.kind is StageKind.SINK:
            written = count - len(failures) - len(again)
            self._counters.written += _handled_rows(tracked.frame, again, failures)
            if not self.end_of_input.rests:
                self._count_ends(tracked, again.union(one.index for one in failures))
            self.calls.succeeded(written)
            if written:
                left = _unhandled(again, failures) if written < count else ()
                self.journal.add(self._context.now_ms, "written", tracked.frame, without=left)
            if (part := _part(tracked, again, failures)) is not None:
                part.release()
        if failures:
            self.calls.failures.failed_records(tracked, failures)
        if again:
            self.calls.failures.deliver_next(
                tracked, sorted(again), tracked.frame.rows_at(again - untouched)
            )
        self._worked_off(tracked, count - len(again))

    def _count_ends(self, tracked: TrackedFrame, unhandled: set[int]) -> None:
        """Keep the end-of-input records that a sink has handled out of its written records."""
        handled = set(range(tracked.frame.count)) - unhandled
        ends = sum([asks_on(tracked, place) for place in handled])
        self._counters.written -= ends
        self._counters.passed += ends

    def _all_handled(self, event: CallFinished) -> None:
        """Handle a transform's response without failures, sending the outputs first."""
        call = self.calls.remove(event.call_id)
        if call is None:
            return
        tracked, outputs = call.tracked, event.outputs
        count = tracked.frame.count
        problem = outputs_problem(count, outputs, (), self.out_edges.consumers)
        if not problem and outputs is not None:
            problem = self._pass_on(tracked, outputs, set(), ())
        if not (problem or self._context.processor_is_short):
            self.out_edges.pump()
            self._context.records_first()
        self.calls.learn(event.call_id, call)
        if problem:
            self._broke_contract(tracked, problem)
        else:
            if self.calls.retries.breaker.is_watching:
                self.calls.retries.breaker.review(tracked, ())
            self._worked_off(tracked, count)

    def _broke_contract(self, tracked: TrackedFrame, problem: str) -> None:
        self._context.note(
            "a service violated the contract",
            pipeline=self.key.pipeline,
            stage=self.key.stage,
            service=self.service_id,
            reason=problem,
        )
        reason = f"the service violated the contract: {problem}"
        self.calls.failures.failed(tracked, CallFailureKind.GARBAGE, reason, "", 0)

    def failed(self, event: CallFailed) -> None:
        """Handle a call that has no usable response."""
        tracked = self.calls.take(event.call_id, event.kind)
        if tracked is not None:
            self.calls.failures.failed(
                tracked, event.kind, event.reason, event.detail, event.retry_after_ms
            )

    def only_output(self, event: CallFinished) -> Frame | None:
        """Predict the frame for a transform's single output of one record; None if uncertain."""
        outputs, inputs = event.outputs, self.calls.called_with(event.call_id)
        if (
            outputs is None
            or inputs is None
            or event.failures
            or outputs.routes
            or outputs.rows
            or len(outputs.key_hashes) not in (0, 8)
            or inputs.count != 1
            or len(outputs.lengths) != 4
            or int.from_bytes(outputs.lengths, "little") != len(outputs.body)
            or len(outputs.parents) != 1
            or outputs.parents[0] != 0
            or self.stage.kind is not StageKind.TRANSFORM
        ):
            return None
        identity = self.stage.identity or self.stage.name
        return derive_one(inputs, outputs.body, identity, outputs.traceparent or inputs.traceparent)

    def call_at_once(self, frame: Frame) -> CallService | None:
        """Predict the call for a single record that is received now; None if uncertain."""
        if (
            self.service is None
            or self.service.transactional
            or self.service.needs_upstream
            or self._names_upstream
            or self.leaves
            or self._context.closing
            or frame.key_hashes_column
            or not self.end_of_input.rests
            or self._letters.has_stored(self.key)
            or self.out_edges.blocked
            or not (self._seen is None or self._seen.lacks(frame))
        ):
            return None
        return self.calls.call_at_once(self.service, frame)

    def service_down(self) -> None:
        """Note that the service is down. Its calls in flight fail individually."""
        self.service = None
        self._context.touch(self)

    def settle(self) -> None:
        """Send outputs, start calls, grant credit and send acknowledgements."""
        if self.service is not None and self.service.needs_upstream and not self._names_upstream:
            self._names_upstream = True
            self.calls.requeue(_with_sender)  # These arrived before the service was known.
        is_ending = self.end_of_input.is_over or not self.end_of_input.rests
        self.ticks.settle(is_busy=self.calls.held.records > 0, is_ending=is_ending)
        if self.ticks.are_delivered:
            self.end_of_input.settle()
        self.out_edges.pump()
        self._context.records_first()
        over = self.leaves or self._context.closing
        if self.service is not None and not self.out_edges.blocked and not over:
            self.calls.start(self.service)
            self._context.records_first()
        else:
            self.calls.pause()
        if not (over or self.calls.open):
            self.marks.settle()
        self.incoming_lanes.settle()
        before, self._released = self._released, self.leaves and not self.in_use
        if self._released and not before:
            self._context.emit(InstanceReleased(self.key))

    def _unseen(self, seen: SeenRecords, frame: Frame, ack: PendingAck) -> Frame:
        """Remove duplicates from a sink's frame, and make `ack` wait for open originals."""
        sighting = seen.see(frame, ack)
        self._counters.duplicates += sighting.duplicates
        self._counters.superseded += sighting.superseded
        for first in sighting.waits_on:
            ack.wait_for(first)
        return frame if sighting.fresh is None else frame.select(sighting.fresh)

    def _pass_on(
        self, tracked: TrackedFrame, outputs: Outputs, again: set[int], failures: Sequence[Failure]
    ) -> str:
        """Send a transform's outputs to its edges. Return a problem, or an empty string."""
        inputs = tracked.frame
        try:
            identity = self.stage.identity or self.stage.name
            frame = derive(
                inputs,
                outputs.body,
                outputs.lengths,
                outputs.parents,
                identity,
                rows=outputs.rows,
                by_key=bool(outputs.key_hashes),
            )
        except MalformedFrame as error:
            return str(error)
        parents = outputs.parents
        passed = len(parents) if isinstance(parents, range) else len(set(parents))
        handled = inputs.count - len(failures) - len(again)
        filtered = handled - passed
        if inputs.rows_column:
            passed = _passed_rows(inputs, parents, frame)
            filtered = _handled_rows(inputs, again, failures) - passed
        if filtered and has_control_records(tracked):
            others = _unhandled(again, failures).union(parents)
            ends = sum([asks_on(tracked, one) for one in range(inputs.count) if one not in others])
            passed, filtered = passed + ends, filtered - ends
        self._counters.passed += passed
        self._counters.filtered += filtered
        self.calls.succeeded(handled)
        part = _part(tracked, again, failures)
        routing = None
        if frame.count:
            self.end_of_input.gave(tracked)
            self.ticks.gave(tracked, frame.rows)
            if outputs.routes and any(map(is_dead_letter, set(outputs.routes))):
                routing = self._send_live_outputs(part or tracked, frame, outputs)
            else:
                routing = self.out_edges.send(part or tracked, frame, outputs)
        if handled:
            left = _unhandled(again, failures) if handled < inputs.count else ()
            service = self.service  # If it has just gone down, "consumed" claims less.
            keeps_state = service is None or service.transactional or self.stage.has_windows
            if keeps_state:
                self._counters.consumed += filtered
            self.journal.add(
                self._context.now_ms,
                "consumed" if keeps_state else "filtered",
                inputs,
                without=left,
                outputs=frame,
                routing=routing,
            )
        if part is not None:
            part.release()
        return ""

    def _send_live_outputs(self, parent: TrackedFrame, frame: Frame, outputs: Outputs) -> Routing:
        """Store the outputs that are routed to the dead letters, and send the others."""
        self._store_dead_outputs(parent, frame, outputs.routes)
        frame, outputs = live_outputs(frame, outputs)
        routing = self.out_edges.send(parent, frame, outputs) if frame.count else None
        return routing or self.out_edges.to_all(frame)

    def _store_dead_outputs(
        self, parent: TrackedFrame, frame: Frame, routes: Sequence[str]
    ) -> None:
        """Store outputs as dead letters, unless an earlier delivery of their input has."""
        for output, failure in dead_outputs(frame, routes):
            tracked = parent.fork(output, parent.attempt)
            if self._letters.without_stored(self.key, output, tracked).count:
                self._letters.add(self, tracked, (failure,))
            else:
                tracked.release()

    def _worked_off(self, tracked: TrackedFrame, records: int) -> None:
        """Release a completed call, in which the service processed this many records."""
        for ack in tracked.acks:
            if isinstance(ack, Receipt):
                records -= self.incoming_lanes.worked_off(ack, records)
        self.calls.held.worked_off(tracked)


def _with_sender(tracked: TrackedFrame) -> Frame:
    """Return queued records with `Record.upstream` set, if they came from a lane."""
    stages = {ack.lane.name.producer.stage for ack in tracked.acks if isinstance(ack, Receipt)}
    return with_upstream(tracked.frame, *stages) if len(stages) == 1 else tracked.frame


def _unhandled(again: set[int], failures: Sequence[Failure]) -> set[int]:
    """Return the indexes of a call's records that failed or are redelivered."""
    return again.union([failure.index for failure in failures])


def _handled_rows(frame: Frame, again: set[int], failures: Sequence[Failure]) -> int:
    """Return the number of a call's rows that neither failed nor are redelivered."""
    if not (again or failures):
        return frame.rows
    return frame.rows - frame.rows_at(_unhandled(again, failures))


def _passed_rows(inputs: Frame, parents: Sequence[int], outputs: Frame) -> int:
    """Return how many input rows have an output. A table that shrinks has filtered the others."""
    made: Counter[int] = Counter()
    for parent, rows in zip(parents, outputs.table_rows, strict=True):
        made[parent] += rows or 1
    had = inputs.table_rows
    return sum([min(rows, had[parent] or 1) for parent, rows in made.items()])


def _part(
    tracked: TrackedFrame, again: set[int], failures: Sequence[Failure]
) -> TrackedFrame | None:
    """Track a call's processed records separately if their frames stay open for others."""
    if not again and not failures and all(one.pending == 1 for one in tracked.acks):
        return None
    left = _unhandled(again, failures)
    return None if len(left) == tracked.frame.count else apart(tracked, tracked.frame, left)
