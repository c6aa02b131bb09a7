"""Splits a call into parts that several handlers process concurrently.

`concurrency=10` means ten concurrent handlers, however the records are batched into calls. A call
to a handler of single records is therefore split into parts, enough of them that a slow record
delays few others. Each part is a request of its own, and their responses are joined in order.

On an ordered edge, records with the same *turn* (their key or partition) stay in one part, in
order. A batch handler gets the whole call.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.carrier.table_rows import extend_outputs
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.failures import ANSWER_BYTES_MAX, answer_full, failure, failures
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.wire import closed_pb2, lookup_pb2, sink_pb2

PARTS_FOR_EACH = 4
"""The number of parts per handler for a large call."""


@dataclass(frozen=True, slots=True)
class Part:
    """Some of the records of a call.

    Attributes:
        places: Their indexes in the call, ascending.
        request: A request with only these records.
    """

    places: Sequence[int]
    request: Any


def size_of(request: Any) -> int:
    """Return the number of records or keys in a request."""
    lookup = isinstance(request, lookup_pb2.LookupRequest)
    return len(request.keys if lookup else request.payloads)


def untouched(request: Any, time: CallTime) -> bytes:
    """Return a response that reports every record as not started."""
    return unhandled(request, [time.given_back()] * size_of(request))


def unhandled(request: Any, outcomes: Sequence[BaseException]) -> bytes:
    """Return the response to a call with a failure for each of its records."""
    count = len(outcomes)
    given_back = failures(dict(enumerate(outcomes)))
    if isinstance(request, lookup_pb2.LookupRequest):
        answer = lookup_pb2.LookupResponse(failures=given_back, missing=[True] * count)
        for _ in range(count):
            answer.found.add()
        return answer.SerializeToString()
    kind = (
        sink_pb2.SinkResponse
        if isinstance(request, SinkRequest)
        else closed_pb2.ClosedTransformResponse
    )
    return kind(batch_id=request.batch_id, failures=given_back).SerializeToString()


def parts_of(service: CalledService, request: Any) -> list[Part]:
    """Split a call into parts that can run concurrently. A single part is the whole call.

    Args:
        service: The called service.
        request: A request for that kind of service.
    """
    lookup = isinstance(request, lookup_pb2.LookupRequest)
    count, handlers = size_of(request), service.limits.concurrency
    whole = [Part(range(count), request)]
    if handlers == 1 or count < 2 or service.input.batched:
        return whole
    if not lookup and len(request.lineage) not in (0, LINEAGE_BYTES * count):
        return whole  # The service reports the malformed request.
    size = -(-count // (PARTS_FOR_EACH * handlers))
    if not lookup and request.turns:
        shares = _by_turn(request.turns, size)
    else:
        shares = [range(start, min(start + size, count)) for start in range(0, count, size)]
    return [part_of(request, places) for places in shares]


def part_of(request: Any, places: Sequence[int]) -> Part:
    """Return the part with the records at the ascending indexes `places`."""
    if isinstance(request, lookup_pb2.LookupRequest):
        keys = [request.keys[place] for place in places]
        return Part(places, lookup_pb2.LookupRequest(call=request.call, keys=keys))
    return Part(places, request.select(places))


def _by_turn(turns: Sequence[int], size: int) -> list[Sequence[int]]:
    """Group indexes into shares of at least `size`, keeping each turn in one share."""
    together: defaultdict[int, list[int]] = defaultdict(list)
    for place, turn in enumerate(turns):
        together[turn].append(place)
    shares: list[list[int]] = [[]]
    for places in together.values():
        if len(shares[-1]) >= size:
            shares.append([])
        shares[-1] += places
    return [sorted(share) for share in shares]


def single_answers(request: Any, data: bytes) -> list[Any]:
    """Split a response into a separate response for each record.

    Args:
        request: A request to a transform or sink.
        data: The serialized response to it.
    """
    transforms = isinstance(request, TransformRequest)
    kind: Any = closed_pb2.ClosedTransformResponse if transforms else sink_pb2.SinkResponse
    answer = kind.FromString(data)
    singles = [kind() for _ in range(size_of(request))]
    if transforms:
        for number, (record, parent) in enumerate(zip(answer.records, answer.parents, strict=True)):
            singles[parent].records.append(record)
            singles[parent].parents.append(0)
            if answer.routes:
                singles[parent].routes.append(answer.routes[number])
            if answer.rows:
                singles[parent].rows.append(answer.rows[number])
    for one in answer.failures:
        place, one.index = one.index, 0
        singles[place].failures.append(one)
    return singles


def joined(request: Any, parts: Sequence[Part], answers: Sequence[bytes]) -> bytes:
    """Join the responses to a call's parts into the response to the call."""
    if isinstance(request, TransformRequest):
        return _joined_outputs(request, parts, answers)
    whole: Any
    if isinstance(request, SinkRequest):
        whole = sink_pb2.SinkResponse(batch_id=request.batch_id)
    else:
        whole = lookup_pb2.LookupResponse()
    for part, data in zip(parts, answers, strict=True):
        answer = type(whole).FromString(data)
        if isinstance(answer, lookup_pb2.LookupResponse):
            whole.found.extend(answer.found)
            whole.missing.extend(answer.missing)
        _add_failures(whole, part, answer)
    return bytes(whole.SerializeToString())


def _joined_outputs(
    request: TransformRequest, parts: Sequence[Part], answers: Sequence[bytes]
) -> bytes:
    whole = closed_pb2.ClosedTransformResponse(batch_id=request.batch_id)
    routed, size = False, 0
    routes: list[str] = []
    for part, data in zip(parts, answers, strict=True):
        answer = closed_pb2.ClosedTransformResponse.FromString(data)
        size += len(data)
        if size > ANSWER_BYTES_MAX and whole.parents:
            full = answer_full()
            whole.failures.extend([failure(place, full, 0) for place in part.places])
            continue
        extend_outputs(whole, answer)
        whole.parents.extend([part.places[parent] for parent in answer.parents])
        routed = routed or bool(answer.routes)
        routes += answer.routes or [""] * len(answer.parents)
        if answer.HasField("given_out"):  # This holds for all parts, because they share a database.
            whole.given_out.CopyFrom(answer.given_out)
        _add_failures(whole, part, answer)
    if routed:
        whole.routes.extend(routes)
    return whole.SerializeToString()


def _add_failures(whole: Any, part: Part, answer: Any) -> None:
    for one in answer.failures:
        one.index = part.places[one.index]
        whole.failures.append(one)
