"""Calls a transform, a sink or a lookup, and validates the responses as a sidecar does."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import grpc.aio

from conveyor_sdk.carrier import MalformedMessage, Origin, split_transform_response
from conveyor_sdk.carrier.exchange import PROCESS_METHOD, WRITE_METHOD
from conveyor_sdk.carrier.lineage import lineage
from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sdk.wire import lookup_pb2, sink_pb2, transform_pb2
from conveyor_sdk.wire.record_pb2 import Call, Record
from conveyor_sidecar.core.events import Failure, FailureKind, Outputs
from conveyor_sidecar.core.stage.response_checks import outputs_problem
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.services.lookups import FIND_METHOD, lookup_values
from conveyor_sidecar.routing.services.service_responses import sink_answer, transform_answer
from conveyor_sidecar.service_check.target import PIPELINE, Target
from conveyor_sidecar.service_check.verdicts import Violation

Batch = dict[int, Record]
"""Records by their offsets. Equal offsets give equal record IDs."""

_METHODS = {"transform": PROCESS_METHOD, "sink": WRITE_METHOD, "lookup": FIND_METHOD}
_REMEDIES = {
    "transform": "set parents[i] to the index of the input of records[i]; report a failed input "
    "by its index and without outputs; leave routes and rows empty, or set one for each output",
    "sink": "report each failed record by its zero-based index in this request",
    "lookup": "return one entry of `found` for each key, even for a missing or failed one",
}


@dataclass(slots=True)
class Outcome:
    """What became of one input: its outputs with their routes, or its failure."""

    outputs: list[tuple[Record, str]]
    failure: Failure | None = None


class Caller:
    """Builds requests and interprets responses.

    Attributes:
        method: The path of the service's unary method.
        timeout_s: The time limit for one record.
    """

    def __init__(self, target: Target) -> None:
        self.method = _METHODS[target.kind]
        declared = target.description.call_timeout.ToTimedelta().total_seconds()
        self.timeout_s = declared or target.options.timeout_s
        self._target = target
        self._origin = Origin(PIPELINE, "samples", str(target.incarnation))
        self._offsets = itertools.count()

    def batch(self, records: Iterable[Record]) -> Batch:
        """Give new IDs to as many of the records as the service accepts in one call."""
        limits = self._target.description
        batch: Batch = {}
        size = 0
        for record in itertools.islice(records, limits.batch_records_max or None):
            size += record.ByteSize()
            if batch and 0 < limits.batch_bytes_max < size:
                break
            if self._target.kind != "lookup" or all(record.key != r.key for r in batch.values()):
                batch[next(self._offsets)] = record
        return batch

    def request(
        self, batch: Batch, changes: Call | None = None, *, batch_id: int = 1, ended: int = 0
    ) -> bytes:
        """Serialize a request. `ended` adds a mark that covers the offsets below it."""
        call = self._target.call()
        call.dead_letter_routes = True
        call.timeout.FromMilliseconds(round(self.timeout_s * 1000))
        call.MergeFrom(changes or Call())
        if self._target.kind == "lookup":
            keys = [record.key for record in batch.values()]
            return lookup_pb2.LookupRequest(call=call, keys=keys).SerializeToString()
        is_sink = self._target.kind == "sink"
        request = (sink_pb2.SinkRequest if is_sink else transform_pb2.TransformRequest)(
            call=call,
            records=batch.values(),
            lineage=b"".join(lineage(self._origin, offset, 0) for offset in batch),
            batch_id=batch_id,
            ended=lineage(self._origin, ended, 0) if ended else b"",
        )
        if self._target.description.commit_marks:
            request.progress.origins.add(origin=self._origin.encode(), paths=[0])
        return request.SerializeToString()

    async def send(self, batch: Batch, request: bytes = b"") -> list[Outcome]:
        """Make a unary call, by default with the request of a first delivery."""
        method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        method = self._target.channel.unary_unary(self.method)
        timeout_s = self.timeout_s * (OVERTIME if len(batch) > 1 else 1)
        return self.outcomes(batch, await method(request or self.request(batch), timeout=timeout_s))

    def outcomes(self, batch: Batch, response: bytes) -> list[Outcome]:
        """Return the outcome of each input, or raise `Violation` if the response is invalid."""
        outcomes = [Outcome([]) for _ in batch]
        failures: Iterable[Failure]
        try:
            if self._target.kind == "transform":
                failures = _add_outputs(outcomes, response)
            elif self._target.kind == "sink":
                failures = sink_answer(response, len(batch))
            else:
                failures = lookup_values(response, [one.key for one in batch.values()])[1].values()
        except (ProtocolError, MalformedMessage) as error:
            raise Violation(str(error), _REMEDIES[self._target.kind]) from None
        for failure in failures:
            if failure.kind is FailureKind.ROWS:
                raise Violation(
                    f"the response rejects rows of record {failure.index}, which is not a table",
                    "fail a single record with REJECT or RETRY",
                )
            outcomes[failure.index].failure = failure
        return outcomes


def _add_outputs(outcomes: Sequence[Outcome], response: bytes) -> Sequence[Failure]:
    """Validate a transform's response, assign its outputs to inputs, and return its failures."""
    split = split_transform_response(response)
    failures = transform_answer(split, len(outcomes))
    # Routes are left out, because only a manifest determines which ones are valid.
    outputs = Outputs(split.body, split.lengths, split.parents, rows=split.rows)
    if problem := outputs_problem(len(outcomes), outputs, failures, ()):
        raise ProtocolError(problem)
    records = transform_pb2.TransformResponse.FromString(response).records
    routes = split.routes or [""] * len(records)
    for parent, record, route in zip(split.parents, records, routes, strict=True):
        outcomes[parent].outputs.append((record, route))
    return failures
