"""Passes records along the edges to the sinks, as the sidecars would.

The codec and the serialized requests are the same as in a cluster. Failed records are retried and
finally dead-lettered.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial

from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.carrier import (
    LINEAGE_BYTES,
    Frame,
    TransformAnswer,
    derive,
    encode_call,
    service_request,
    split_transform_response,
)
from conveyor_sdk.carrier.dead_letter_routes import is_dead_letter, reason_and_detail
from conveyor_sdk.carrier.edge_selection import select_for_edges
from conveyor_sdk.carrier.upstream import with_upstream
from conveyor_sdk.errors import CodecError, SdkError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.handlers.lookups import Lookup
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.transactional.database_service import DatabaseService
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.testing.crashes import Crashed, Crashes
from conveyor_sdk.testing.lookups import enriched
from conveyor_sdk.testing.ordering import in_order, overtakers
from conveyor_sdk.testing.repeats import FirstAnswers
from conveyor_sdk.testing.results import DeadLetter, PipelineRun
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.table_rows import records_of, row_count, rows_of, with_skipped
from conveyor_sdk.testing.topology import Stage
from conveyor_sdk.testing.virtual_time import VirtualTime
from conveyor_sdk.values.codec import decode_json
from conveyor_sdk.wire import record_pb2, sink_pb2
from conveyor_sdk.wire.tables_pb2 import TABLE_OUTPUT_BY_KEY

BUSY_TRIES_MAX = 100
_UNCOUNTED = (record_pb2.FAILURE_KIND_BUSY, record_pb2.FAILURE_KIND_ROWS)

_Unfinished = tuple[Sequence[record_pb2.Failure], set[int]]
"""The failures of a call, and the indexes of the records that must follow failed ones."""


class Stages:
    """The transforms, lookups and sinks of a run.

    Attributes:
        ends: The stages that await the end of input, each with the time up to which it has emitted
            its windows.
        gave: Whether the last end-of-input record produced any output.
        ending: The stage that is receiving the end of input.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        scenario: Scenario,
        workers: Workers,
        time: VirtualTime,
        result: PipelineRun,
    ) -> None:
        self.ends: dict[Stage, int | None] = {}
        self.gave = False
        self.ending: Stage | None = None
        self._scenario = scenario
        self._workers = workers
        self._time = time
        self._result = result
        self._crashes = Crashes(stages, scenario)
        self._first_answers = FirstAnswers()
        self._given_out: dict[Stage, int] = {}
        """Like `ends`, but including the records in flight."""
        self._holds: dict[Stage, int | None] = {}
        """Like `ends`, for transforms that have windows and no `at_end`."""
        self._under_way = PipelineRun()
        """The results so far of the records in flight."""
        self._bad_rows: dict[tuple[Stage, bytes], set[int]] = {}
        """The dead-lettered rows by stage and table ID. Like dead letters, they survive a crash."""

    async def carry(self, frame: Frame, stage: Stage) -> bool:
        """Pass a source's records, or another stage's end of input, through the pipeline.

        Returns:
            Whether the records were acknowledged. After a crash none are, and all must be
                redelivered.
        """
        self._given_out, self._under_way = {}, PipelineRun()
        try:
            await (self._deliver(stage, frame) if stage.upstream else self._send(stage, frame))
        except Crashed:
            self._result.crashes += 1
            return False
        self._crashes.ended()
        for one, until in self._given_out.items():
            (self.ends if one in self.ends else self._holds)[one] = until or None
        self._result.filtered += self._under_way.filtered
        self._result.written += self._under_way.written
        for sink, values in self._under_way.written_to.items():
            self._result.written_to[sink] += values
        self._result.dead_letters += self._under_way.dead_letters
        return True

    async def _send(self, stage: Stage, frame: Frame, routes: Sequence[str] = ()) -> None:
        """Send a stage's outputs along the edges that select them."""
        routes = routes if stage.follows_routes else ()
        consumers = [edge.consumer for edge in stage.edges]
        if unknown := {*routes} - {"", *consumers}:
            raise SdkError(
                f"stage {stage.name} routes an output to {min(unknown)!r}, but its edges lead to "
                f"{', '.join(consumers)}; add that edge, or fix the route"
            )
        unrouted = set(range(frame.count))
        for number, places in select_for_edges(frame, routes, stage.edges) if frame.count else ():
            edge, part = stage.edges[number], frame if places is None else frame.select(places)
            unrouted = set() if places is None else unrouted.difference(places)
            if edge.to.service is not None and edge.to.service.needs_upstream:
                part = with_upstream(part, stage.name)
            await self._deliver(edge.to, in_order(part, edge.order))
        self._under_way.filtered += frame.rows_at(unrouted)

    async def _deliver(self, stage: Stage, frame: Frame) -> None:
        """Pass records through a stage and everything downstream of it."""
        if stage.service is None:
            self._written(frame, stage)
            return
        for part in frame.split(*stage.batch) if stage.batch else [frame]:
            left = part
            while held := await self._through(stage, left):
                left = left.select(held)

    async def _through(self, stage: Stage, frame: Frame, attempt: int = 1) -> list[int]:
        """Retry records until they are acknowledged. Return those that ordering has held back."""
        handle = self._sink if isinstance(stage.service, Sink) else self._transform
        attempts, busy, places = stage.attempts, 0, list(range(frame.count))
        held: list[int] = []
        while frame.count:
            failures, later = await handle(stage, frame, attempt)
            held += [places[index] for index in later]
            failures = [failure for failure in failures if failure.index not in later]
            # Records that failed together have now been retried together, so isolate them.
            if attempt >= min(2, attempts) and frame.count > 1:
                for index in (failure.index for failure in failures if failure.shared):
                    await self._through(stage, frame.select([index]), min(attempt + 1, attempts))
                failures = [failure for failure in failures if not failure.shared]
            again = self._sort_out(stage, frame, failures, attempt, busy)
            if any(failure.kind not in _UNCOUNTED for failure in failures):
                attempt += 1
            elif not any(failure.rows for failure in failures):
                busy += 1
            if skipped := {f.index: [one.row for one in f.rows] for f in failures if f.rows}:
                frame = with_skipped(frame, skipped)
            frame, places = frame.select(again), [places[index] for index in again]
        return sorted(held)

    async def _transform(self, stage: Stage, frame: Frame, attempt: int) -> _Unfinished:
        remembers = isinstance(stage.service, DatabaseService)
        answered = await self._crashes.answer(stage, partial(self._call, stage, frame, attempt))
        if self._scenario.duplicate and remembers:
            answered = await self._call(stage, frame, attempt)
        answer = split_transform_response(answered)
        if self._scenario.crashes and isinstance(stage.service, Transform) and not remembers:
            self._first_answers.compare(stage, frame, answer)
            for part in frame.split((frame.count + 1) // 2, len(frame.body)):
                again = split_transform_response(await self._call(stage, part, attempt))
                self._first_answers.compare(stage, part, again)
        if answer.given_out_us is not None:
            self._given_out[stage] = answer.given_out_us
        by_key = stage.table_output == TABLE_OUTPUT_BY_KEY
        outputs = derive(
            frame,
            answer.body,
            answer.lengths,
            answer.parents,
            stage.name,
            rows=answer.rows,
            by_key=by_key,
        )
        later = overtakers(frame, answer.failures, is_last=attempt >= stage.attempts)
        if stage is self.ending:
            self.gave = bool(outputs.count)
        else:
            self._under_way.filtered += self._filtered(stage, frame, answer, outputs, later)
        routes = answer.routes or [""] * outputs.count
        kept = [place for place, parent in enumerate(answer.parents) if parent not in later]
        for place in kept:
            if is_dead_letter(routes[place]):  # A window that failed to emit.
                (one,), why = records_of(outputs.select([place])), reason_and_detail(routes[place])
                letter = DeadLetter(stage.name, one.payload, *why, attempt, row_count(one))
                self._under_way.dead_letters.append(letter)
        live = [place for place in kept if not is_dead_letter(routes[place])]
        await self._send(stage, outputs.select(live), [routes[place] for place in live])
        return answer.failures, later

    def _filtered(
        self, stage: Stage, inputs: Frame, answer: TransformAnswer, outputs: Frame, later: set[int]
    ) -> int:
        """Return by how many rows the inputs that did not fail exceed their outputs."""
        made: Counter[int] = Counter()
        for parent, output in zip(answer.parents, records_of(outputs), strict=True):
            made[parent] += row_count(output)
        failed, dead = {one.index for one in answer.failures}, self._dead_rows(stage, inputs)
        return sum(
            max(0, (record.table.rows or 1) - len(dead[place]) - made[place])
            for place, record in enumerate(records_of(inputs))
            if place not in failed and place not in later
        )

    def _dead_rows(self, stage: Stage, frame: Frame) -> list[set[int]]:
        """Return the dead-lettered rows of each record."""
        if not self._bad_rows:
            return [set()] * frame.count
        return [self._bad_rows.get((stage, one), set()) for one in _ids(frame)]

    async def _sink(self, stage: Stage, frame: Frame, attempt: int) -> _Unfinished:
        written = await self._crashes.answer(stage, partial(self._call, stage, frame, attempt))
        if self._scenario.duplicate:
            written = await self._call(stage, frame, attempt)
        failures = sink_pb2.SinkResponse.FromString(written).failures
        later = overtakers(frame, failures, is_last=attempt >= stage.attempts)
        if stage is not self.ending:
            failed = {failure.index for failure in failures} | later
            self._written(frame.select([i for i in range(frame.count) if i not in failed]), stage)
        return failures, later

    def _sort_out(
        self,
        stage: Stage,
        frame: Frame,
        failures: Sequence[record_pb2.Failure],
        attempt: int,
        busy: int,
    ) -> list[int]:
        """Return the indexes of the records to retry, and dead-letter the other failures."""
        again: list[int] = []
        records = records_of(frame)
        for failure in failures:
            record = records[failure.index]
            if failure.kind == record_pb2.FAILURE_KIND_ROWS:
                self._dead_letter_rows(stage, _ids(frame)[failure.index], failure, attempt)
                again += [failure.index] * (len(failure.rows) < row_count(record))
                continue
            is_busy = failure.kind == record_pb2.FAILURE_KIND_BUSY
            retried = busy < BUSY_TRIES_MAX if is_busy else attempt < stage.attempts
            if failure.kind != record_pb2.FAILURE_KIND_REJECT and retried:
                again.append(failure.index)
                continue
            reason, detail = failure.reason, failure.detail
            self._under_way.dead_letters.append(
                DeadLetter(stage.name, record.payload, reason, detail, attempt, row_count(record))
            )
        return again

    def _dead_letter_rows(
        self, stage: Stage, table_id: bytes, failure: record_pb2.Failure, attempt: int
    ) -> None:
        known = self._bad_rows.setdefault((stage, table_id), set())
        for one in failure.rows:
            if one.row not in known:
                known.add(one.row)
                payload = record_pb2.Record.FromString(one.record).payload
                letter = DeadLetter(stage.name, payload, one.reason, one.detail, attempt)
                self._result.dead_letters.append(letter)

    async def _call(self, stage: Stage, frame: Frame, attempt: int) -> bytes:
        service, message = stage.service, self._scenario.call(stage, attempt)
        assert isinstance(service, CalledService)
        watermark = self._watermark(stage)
        if watermark is not None:
            message.watermark.FromMicroseconds(watermark)
        if isinstance(service, Lookup):
            find = partial(enriched, service, message, frame, stage.miss)
            return await self._workers.answer(service, find)
        kind = SinkRequest if isinstance(service, Sink) else TransformRequest
        turns = frame.key_hashes_column if kind is SinkRequest else b""
        data = service_request(encode_call(message), [frame.body], frame.lineage(), 1, turns)
        return await self._workers.answer(service, partial(service.answer, kind.parse(data)))

    def _watermark(self, stage: Stage) -> int | None:
        """Return a stage's watermark, held back by windows that upstream stages have yet to
        emit.
        """
        holds = self._holds | self.ends
        times = [self._time.watermarks.get(stage), *map(holds.get, stage.upstream & holds.keys())]
        known = [time for time in times if time is not None]
        return min(known) if len(known) == len(times) else None

    def _written(self, frame: Frame, sink: Stage) -> None:
        values: list[object] = []
        for record, dead in zip(records_of(frame), self._dead_rows(sink, frame), strict=True):
            if record.HasField("table"):
                values += rows_of(record.payload, dead)
                continue
            try:
                values.append(decode_json(record.payload))
            except CodecError:
                values.append(record.payload)
        self._under_way.written += values
        if sink.name:
            self._under_way.written_to.setdefault(sink.name, []).extend(values)


def _ids(frame: Frame) -> list[bytes]:
    lineage = frame.lineage()
    return [lineage[at : at + LINEAGE_BYTES] for at in range(0, len(lineage), LINEAGE_BYTES)]
