"""Passes records through the transforms to the sink, as their sidecars would.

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
from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.handlers.transactional.database_service import DatabaseService
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.testing.crashes import Crashed, Crashes
from conveyor_sdk.testing.repeats import FirstAnswers
from conveyor_sdk.testing.results import DeadLetter, PipelineRun
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.table_rows import records_of, row_count, rows_of, with_skipped
from conveyor_sdk.testing.virtual_time import VirtualTime
from conveyor_sdk.values.codec import decode_json
from conveyor_sdk.wire import record_pb2, sink_pb2

BUSY_TRIES_MAX = 100
_UNCOUNTED = (record_pb2.FAILURE_KIND_BUSY, record_pb2.FAILURE_KIND_ROWS)


class Stages:
    """The transforms and the sink of a run.

    Attributes:
        ends: The stages that await the end of input, each with the time up to which it has emitted
            its windows.
        gave: Whether the last end-of-input record produced any output.
        ending: The stage that is receiving the end of input.
    """

    def __init__(
        self,
        stages: Sequence[CalledService],
        scenario: Scenario,
        workers: Workers,
        time: VirtualTime,
        result: PipelineRun,
    ) -> None:
        self.ends: dict[CalledService, int | None] = {}
        self.gave = False
        self.ending: CalledService | None = None
        self._stages = stages
        self._scenario = scenario
        self._workers = workers
        self._time = time
        self._result = result
        self._crashes = Crashes(stages, scenario)
        self._first_answers = FirstAnswers()
        self._given_out: dict[CalledService, int] = {}
        """Like `ends`, but including the records in flight."""
        self._holds: dict[CalledService, int | None] = {}
        """Like `ends`, for transforms that have windows and no `at_end`."""
        self._under_way = PipelineRun()
        """The results so far of the records in flight."""
        self._bad_rows: dict[tuple[CalledService, bytes], set[int]] = {}
        """The dead-lettered rows by stage and table ID. Like dead letters, they survive a crash."""

    async def carry(self, frame: Frame, place: int = 0) -> bool:
        """Pass records through the stages from index `place` on.

        Returns:
            Whether the records were acknowledged. After a crash none are, and all must be
                redelivered.
        """
        self._given_out, self._under_way = {}, PipelineRun()
        try:
            await self._through(place, frame)
        except Crashed:
            self._result.crashes += 1
            return False
        self._crashes.ended()
        for stage, until in self._given_out.items():
            (self.ends if stage in self.ends else self._holds)[stage] = until or None
        self._result.filtered += self._under_way.filtered
        self._result.written += self._under_way.written
        self._result.dead_letters += self._under_way.dead_letters
        return True

    async def _through(self, place: int, frame: Frame, attempt: int = 1) -> None:
        """Pass a frame through the stages from `place` on. `attempt` applies to the first."""
        if not frame.count:
            return
        if place == len(self._stages):
            self._written(frame, None)
            return
        stage, attempts = self._stages[place], self._scenario.attempts
        busy = 0
        while frame.count:
            if isinstance(stage, Transform):
                failures, outputs = await self._transform(stage, frame, attempt)
                await self._through(place + 1, outputs)
            else:
                failures = await self._sink(stage, frame, attempt)
            # Records that failed together have now been retried together, so isolate them.
            if attempt >= min(2, attempts):
                for index in (failure.index for failure in failures if failure.shared):
                    await self._through(place, frame.select([index]), min(attempt + 1, attempts))
                failures = [failure for failure in failures if not failure.shared]
            again = self._sort_out(stage, frame, failures, attempt, busy)
            if any(failure.kind not in _UNCOUNTED for failure in failures):
                attempt += 1
            elif not any(failure.rows for failure in failures):
                busy += 1
            if skipped := {f.index: [one.row for one in f.rows] for f in failures if f.rows}:
                frame = with_skipped(frame, skipped)
            frame = frame.select(again)

    async def _transform(
        self, stage: Transform, frame: Frame, attempt: int
    ) -> tuple[Sequence[record_pb2.Failure], Frame]:
        remembers = isinstance(stage, DatabaseService)
        answered = await self._crashes.answer(stage, partial(self._call, stage, frame, attempt))
        if self._scenario.duplicate and remembers:
            answered = await self._call(stage, frame, attempt)
        answer = split_transform_response(answered)
        if self._scenario.crashes and not remembers:
            self._first_answers.compare(stage, frame, answer)
            for part in frame.split((frame.count + 1) // 2, len(frame.body)):
                again = split_transform_response(await self._call(stage, part, attempt))
                self._first_answers.compare(stage, part, again)
        if answer.given_out_us is not None:
            self._given_out[stage] = answer.given_out_us
        outputs = derive(
            frame, answer.body, answer.lengths, answer.parents, stage.name, rows=answer.rows
        )
        if frame.origins[0].stage == stage.name:  # This is an end-of-input record.
            self.gave = bool(outputs.count)
        else:
            self._under_way.filtered += self._filtered(stage, frame, answer, outputs)
        return answer.failures, self._without_dead_letters(stage, outputs, answer.routes, attempt)

    def _filtered(
        self, stage: Transform, inputs: Frame, answer: TransformAnswer, outputs: Frame
    ) -> int:
        """Return by how many rows the inputs that did not fail exceed their outputs."""
        made: Counter[int] = Counter()
        for parent, output in zip(answer.parents, records_of(outputs), strict=True):
            made[parent] += row_count(output)
        failed, dead = {one.index for one in answer.failures}, self._dead_rows(stage, inputs)
        return sum(
            max(0, (record.table.rows or 1) - len(dead[place]) - made[place])
            for place, record in enumerate(records_of(inputs))
            if place not in failed
        )

    def _dead_rows(self, stage: CalledService | None, frame: Frame) -> list[set[int]]:
        """Return the dead-lettered rows of each record."""
        if stage is None or not self._bad_rows:
            return [set()] * frame.count
        return [self._bad_rows.get((stage, one), set()) for one in _ids(frame)]

    def _without_dead_letters(
        self, stage: Transform, outputs: Frame, routes: Sequence[str], attempt: int
    ) -> Frame:
        """Return the outputs that go downstream, dead-lettering windows that failed to emit."""
        if not any(map(is_dead_letter, routes)):
            return outputs
        self._under_way.dead_letters += [
            DeadLetter(stage.name, one.payload, *reason_and_detail(route), attempt, row_count(one))
            for one, route in zip(records_of(outputs), routes, strict=True)
            if is_dead_letter(route)
        ]
        return outputs.select([n for n, route in enumerate(routes) if not is_dead_letter(route)])

    async def _sink(
        self, stage: CalledService, frame: Frame, attempt: int
    ) -> Sequence[record_pb2.Failure]:
        written = await self._crashes.answer(stage, partial(self._call, stage, frame, attempt))
        if self._scenario.duplicate:
            written = await self._call(stage, frame, attempt)
        failures = sink_pb2.SinkResponse.FromString(written).failures
        if stage is self.ending:
            return failures
        failed = {failure.index for failure in failures}
        self._written(frame.select([i for i in range(frame.count) if i not in failed]), stage)
        return failures

    def _sort_out(
        self,
        stage: CalledService,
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
            retried = busy < BUSY_TRIES_MAX if is_busy else attempt < self._scenario.attempts
            if failure.kind != record_pb2.FAILURE_KIND_REJECT and retried:
                again.append(failure.index)
                continue
            reason, detail = failure.reason, failure.detail
            self._under_way.dead_letters.append(
                DeadLetter(stage.name, record.payload, reason, detail, attempt, row_count(record))
            )
        return again

    def _dead_letter_rows(
        self, stage: CalledService, table_id: bytes, failure: record_pb2.Failure, attempt: int
    ) -> None:
        known = self._bad_rows.setdefault((stage, table_id), set())
        for one in failure.rows:
            if one.row not in known:
                known.add(one.row)
                payload = record_pb2.Record.FromString(one.record).payload
                letter = DeadLetter(stage.name, payload, one.reason, one.detail, attempt)
                self._result.dead_letters.append(letter)

    async def _call(self, stage: CalledService, frame: Frame, attempt: int) -> bytes:
        message = self._scenario.call(stage.name, attempt)
        watermark = self._watermark(stage)
        if watermark is not None:
            message.watermark.FromMicroseconds(watermark)
        data = service_request(encode_call(message), [frame.body], frame.lineage(), 1)
        kind = TransformRequest if isinstance(stage, Transform) else SinkRequest
        return await self._workers.answer(stage, partial(stage.answer, kind.parse(data)))

    def _watermark(self, stage: CalledService) -> int | None:
        """Return a stage's watermark, held back by windows that upstream stages have yet to
        emit.
        """
        before = self._stages[: self._stages.index(stage)]
        holds = self._holds | self.ends
        times = [self._time.watermark, *[holds[one] for one in before if one in holds]]
        known = [time for time in times if time is not None]
        return min(known) if len(known) == len(times) else None

    def _written(self, frame: Frame, sink: CalledService | None) -> None:
        for record, dead in zip(records_of(frame), self._dead_rows(sink, frame), strict=True):
            if record.HasField("table"):
                self._under_way.written += rows_of(record.payload, dead)
                continue
            try:
                self._under_way.written.append(decode_json(record.payload))
            except CodecError:
                self._under_way.written.append(record.payload)


def _ids(frame: Frame) -> list[bytes]:
    lineage = frame.lineage()
    return [lineage[at : at + LINEAGE_BYTES] for at in range(0, len(lineage), LINEAGE_BYTES)]
