"""The checks of transforms, sinks and lookups."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import cycle, islice

import grpc
import grpc.aio

from conveyor_sdk.carrier import RECORD_BYTES_MAX, MalformedMessage
from conveyor_sdk.carrier.columns import varint
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, HIGHEST_WATERMARK_US
from conveyor_sdk.carrier.requests import batch_id_of
from conveyor_sdk.wire.record_pb2 import Call, Record
from conveyor_sidecar.core.events import CallFailureKind, FailureKind
from conveyor_sidecar.routing.services.call_failures import (
    Status,
    kind_of,
    may_be_lost,
    may_lack_method,
)
from conveyor_sidecar.routing.services.call_streams import STREAM_OF
from conveyor_sidecar.service_check.caller import Batch, Caller, Outcome
from conveyor_sidecar.service_check.target import Target
from conveyor_sidecar.service_check.verdicts import Check, Skipped, Tolerated, Violation, skip

_BATCH_RECORDS = 10
_CONCURRENT_CALLS_MAX = 4
_END_REPEATS_MAX = 200
_PADDING_TAG = varint(9_999 << 3 | 2)
"""An unknown field, which enlarges a request without changing its records."""


class CallChecks:
    """Yields the checks of one service. Run each before taking the next."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._description = target.description
        self._caller = Caller(target)
        self._accepted: list[Record] = []
        self._calls_max = min(target.description.concurrency_max or 1, _CONCURRENT_CALLS_MAX)

    def __iter__(self) -> Iterator[tuple[str, Check]]:
        kind, described = self._target.kind, self._description
        has_marks = kind == "transform" and described.transactional and not described.commit_marks
        has_database = described.transactional and bool(described.database)
        checks: list[tuple[str, Check, bool]] = [
            ("records", self._records, True),
            ("batch", self._batch, True),
            ("redelivery", self._redelivery, kind != "lookup"),
            ("stream", self._stream, kind != "lookup"),
            ("concurrency", self._concurrency, self._calls_max > 1),
            ("size", self._size, kind != "lookup"),
            ("name", self._name, not self._target.options.kind),
            ("database", self._database, has_database),
            ("marks", self._marks, has_marks),
            ("failures", self._failures, kind != "lookup"),
            ("end-of-input", self._end, described.hears_of_end),
            ("tables", skip("only single records are sent"), described.accepts_tables),
        ]
        writes = kind == "sink" or described.transactional
        for name, check, applies in checks:
            if not applies:
                continue
            if writes and not self._target.options.write:
                remedy = "connect the service to a test destination, and pass --write"
                yield name, skip("the service would write the sample records", remedy)
            elif name == "records" or self._accepted:
                yield name, check
            else:
                yield name, skip("there is no usable sample record")

    def _samples(self, count: int) -> Batch:
        return self._caller.batch(islice(cycle(self._accepted), count))

    async def _records(self) -> str:
        given = [Record.FromString(bytes.fromhex(one)) for one in self._target.options.samples]
        samples = given or [
            Record(payload=json.dumps({"id": number}).encode(), key=b"%d" % number)
            for number in (1, 2, 3)
        ]
        reason, outputs = "", 0
        for sample in samples:
            if self._target.kind == "lookup":
                sample.key = sample.key or sample.payload
            if not sample.HasField("event_time"):
                sample.event_time.GetCurrentTime()
            try:
                (outcome,) = await self._caller.send(self._caller.batch([sample]))
            except grpc.aio.AioRpcError as error:
                reason = _handler_status(error)
                continue
            if outcome.failure:
                reason = outcome.failure.reason
            else:
                self._accepted.append(sample)
                outputs += len(outcome.outputs)
        if self._accepted:
            await self._expect_reusable_samples()
        summary = f"processed {len(self._accepted)} of {len(samples)} samples"
        remedy = "pass typical records with --record, and the stage's config with --config"
        if reason:
            finding = Violation if given and not self._accepted else Tolerated
            raise finding(f"{summary}: {reason}", remedy)
        is_stateless = not (self._description.transactional or self._description.hears_of_end)
        if self._target.kind == "transform" and is_stateless and not outputs:
            raise Tolerated("every sample was filtered, so no output is checked", remedy)
        return summary

    async def _expect_reusable_samples(self) -> None:
        """Later checks repeat the samples, and must not mistake a unique key for a fault."""
        try:
            (outcome,) = await self._caller.send(self._samples(1))
            reason = outcome.failure.reason if outcome.failure else ""
        except grpc.aio.AioRpcError as error:
            reason = _handler_status(error)
        if reason:
            self._accepted.clear()
            raise Tolerated(
                f"a sample failed when it was sent again as a new record: {reason}",
                "the checks repeat the samples, so use a test destination without unique keys",
            )

    async def _batch(self) -> str:
        batch = self._samples(max(_BATCH_RECORDS, len(self._accepted)))
        _expect_success(
            await self._caller.send(batch),
            "in a batch",
            "process every record of a request, or declare batch_records_max",
        )
        return f"valid response to a batch of {len(batch)}"

    async def _redelivery(self) -> str:
        """Redeliver a batch record by record, which also reveals outputs with the wrong parent."""
        batch = self._samples(3)
        first = await self._caller.send(batch)
        done = [pair for pair in zip(batch, first, strict=True) if not pair[1].failure]
        if not done:
            raise Skipped("the first delivery failed")
        for offset, before in done:
            alone = {offset: batch[offset]}
            (after,) = await self._caller.send(alone, self._caller.request(alone, Call(attempt=2)))
            _expect_success([after], "on redelivery", "report success for a known record ID")
            if after.failure or after.outputs == before.outputs:
                continue
            detail = f"a record produced {_shown(before)} in a batch, but {_shown(after)} alone"
            if self._description.transactional:
                raise Violation(detail, "store the outputs with the record ID, and return those")
            raise Tolerated(
                detail,
                "check `parents`; exactly-once delivery needs the same outputs on every delivery",
            )
        if self._target.kind == "sink":
            return "accepts known record IDs; the destination is not inspected"
        return "redelivered records produce the same outputs"

    def _open_stream(self) -> grpc.aio.StreamStreamCall[bytes, bytes]:
        return self._target.channel.stream_stream(STREAM_OF[self._caller.method])()

    async def _stream(self) -> str:
        path = STREAM_OF[self._caller.method]
        name = path.rpartition("/")[2]
        call = self._open_stream()
        try:
            await self._target.expect_stream(path, self._caller.request(self._samples(1)))
            for first in (100, 200):
                batches = {first + one: self._samples(1) for one in range(self._calls_max)}
                async with asyncio.timeout(self._caller.timeout_s):
                    await self._exchange(call, batches)
        except TimeoutError:
            raise Violation(
                f"{name} sent no response with the batch_id of a request",
                "respond to each request while the stream is open, and copy its batch_id",
            ) from None
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise Skipped(f"the optional {name} is not implemented") from None
            raise Tolerated(
                f"{name} failed, so a sidecar repeats its calls: {_handler_status(error)}",
                "keep the stream open, or do not implement it",
            ) from None
        finally:
            call.cancel()
        return f"{name} responds to each batch_id"

    async def _exchange(
        self, call: grpc.aio.StreamStreamCall[bytes, bytes], batches: dict[int, Batch]
    ) -> None:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # `read` has the status.
            for batch_id, batch in batches.items():
                await call.write(self._caller.request(batch, batch_id=batch_id))
        while batches:
            response, batch_id = await call.read(), 0
            if not isinstance(response, bytes):
                raise Tolerated(
                    "the service ended the stream, so a sidecar repeats its calls",
                    "keep the stream open until the sidecar closes it",
                )
            with suppress(MalformedMessage):
                batch_id = batch_id_of(response)
            if not batch_id:
                raise Tolerated(
                    "a response has no batch_id, so a sidecar repeats the call without the stream",
                    "copy the request's batch_id to its response",
                )
            if batch_id in batches:
                outcomes = self._caller.outcomes(batches.pop(batch_id), response)
                _expect_success(outcomes, "on the stream", "use one handler for both methods")

    async def _concurrency(self) -> str:
        calls = [self._caller.send(self._samples(1)) for _ in range(self._calls_max)]
        for outcomes in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(outcomes, BaseException):
                raise outcomes
            _expect_success(outcomes, "during another call", "lower concurrency_max")
        return f"handles {self._calls_max} calls at once"

    async def _size(self) -> str:
        batch = self._samples(1)
        size = min(self._description.batch_bytes_max or RECORD_BYTES_MAX, RECORD_BYTES_MAX)
        request = self._caller.request(batch)
        padding = bytes(max(0, size - len(request)))
        try:
            await self._caller.send(batch, request + _PADDING_TAG + varint(len(padding)) + padding)
        except grpc.aio.AioRpcError as error:
            status = Status.of(error)
            if kind_of(status, connected=True, in_time=True) is not CallFailureKind.TOO_LARGE:
                raise
            raise Tolerated(
                f"large records would become dead letters: {status}",
                "let the gRPC server receive messages of at least 4 MiB",
            ) from None
        return f"accepts a request of {size:,} bytes"

    async def _name(self) -> str:
        try:
            await self._caller.send({}, self._caller.request({}, Call(service="no-such-service")))
        except grpc.aio.AioRpcError as error:
            if may_lack_method(Status.of(error)):
                return "rejects a call for another service"
            if may_be_lost(Status.of(error)):
                raise
        raise Tolerated(
            "a call for another service is not rejected as unknown; this process could receive "
            "the records of one that had its port before",
            'if Call.service is another name, respond with UNIMPLEMENTED and "unknown service"',
        )

    async def _database(self) -> str:
        batch = self._samples(1)
        request = self._caller.request(batch, Call(database="another-database"))
        (outcome,) = await self._caller.send(batch, request)
        if not outcome.failure or outcome.failure.kind is not FailureKind.BUSY:
            raise Violation(
                "a record of a stage that uses another database did not fail with BUSY",
                "compare Call.database, if it is set, with your database's identity up to the @",
            )
        return "holds the records of a stage that uses another database"

    async def _marks(self) -> str:
        old, new = self._samples(1), self._samples(1)
        (before,) = await self._caller.send(old)
        if not before.outputs:
            raise Skipped("the first sample produced no output")
        await self._caller.send(new, self._caller.request(new, ended=min(new)))
        (after,) = await self._caller.send(old)
        if after.failure or after.outputs not in ([], before.outputs):
            raise Violation(
                "a record was processed again after a mark in `ended` had covered it",
                "store the marks, and report success without outputs for the IDs that they cover",
            )
        return "a late copy of an acknowledged record produces nothing new"

    async def _failures(self) -> str:
        good = self._accepted[0]
        payload = self._target.options.bad_record.encode(errors="surrogateescape")
        bad = Record(payload=payload, key=b"bad", event_time=good.event_time)
        batch = self._caller.batch([good, bad, good])
        if len(batch) == 1:
            batch = self._caller.batch([bad])
        place = list(batch.values()).index(bad)
        try:
            outcomes = await self._caller.send(batch)
        except grpc.aio.AioRpcError as error:
            status = _handler_status(error)
            await self._expect_stream_error(bad)
            raise Tolerated(
                f"one bad record failed the whole call: {status}",
                "list it in `failures` with REJECT, so that a sidecar need not split and retry",
            ) from None
        failure = outcomes.pop(place).failure
        _expect_success(
            [one for one in outcomes if not (failure and one.failure and one.failure.shared)],
            "next to a bad record",
            "set Failure.index to the bad record only, or use RETRY with `shared` for all of them",
        )
        if failure is None:
            raise Skipped("the bad record was accepted", "pass one that fails with --bad-record")
        if failure.kind in (FailureKind.BUSY, FailureKind.NOT_BEGUN):
            raise Tolerated(
                f"a bad record failed with {failure.kind.name}, which a sidecar retries forever",
                "use REJECT if the record is at fault",
            )
        return f"a bad record fails with {failure.kind.name}"

    async def _expect_stream_error(self, bad: Record) -> None:
        """A handler's error must also reach a sidecar that uses the streaming method."""
        call = self._open_stream()
        try:
            with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                async with asyncio.timeout(self._caller.timeout_s):
                    await call.write(self._caller.request(self._caller.batch([bad])))
                    await call.read()
        except TimeoutError:
            raise Violation(
                "on the stream, a bad record gets neither a response nor a status",
                "list it in `failures`, and end the stream with a status if the handler throws",
            ) from None
        finally:
            call.cancel()

    async def _end(self) -> str:
        end = Record(type=END_OF_INPUT)
        end.event_time.FromMicroseconds(HIGHEST_WATERMARK_US)
        for _ in range(_END_REPEATS_MAX):
            (outcome,) = await self._caller.send(self._caller.batch([end]))
            if outcome.failure:
                is_busy = outcome.failure.kind is FailureKind.BUSY
                raise (Skipped if is_busy else Violation)(
                    f"the end-of-input record failed: {outcome.failure.reason}",
                    "" if is_busy else f"handle the type {END_OF_INPUT}, which has no payload",
                )
            if not outcome.outputs:
                return "the end-of-input record succeeds, and its outputs end"
        raise Violation(
            f"the end-of-input record still has outputs after {_END_REPEATS_MAX} repeats",
            "emit each final result once, or the pipeline never completes",
        )


def _handler_status(error: grpc.aio.AioRpcError) -> str:
    """Describe a status that a handler returned, and raise any other error again."""
    status = Status.of(error)
    is_late = status.code is grpc.StatusCode.DEADLINE_EXCEEDED
    if is_late or may_be_lost(status) or may_lack_method(status):
        raise error
    return str(status)


def _expect_success(outcomes: Iterable[Outcome], when: str, remedy: str) -> None:
    """Raise if a sample failed in a way that can make it a dead letter."""
    for failure in (one.failure for one in outcomes):
        if failure and failure.kind in (FailureKind.REJECT, FailureKind.RETRY):
            finding = Violation if failure.kind is FailureKind.REJECT else Tolerated
            detail = f"a valid record failed {when} with {failure.kind.name}: {failure.reason}"
            raise finding(detail, remedy)


def _shown(outcome: Outcome) -> str:
    payloads = [record.payload[:80].decode(errors="replace") for record, _ in outcome.outputs[:3]]
    return f"[{', '.join(payloads)}]"
