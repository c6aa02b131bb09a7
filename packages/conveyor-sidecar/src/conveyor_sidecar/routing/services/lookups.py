"""Lookup stages, which add the value found for a record's key to its headers.

To the engine a lookup is a transform with one output per input. The sidecar decodes the frame's
records, requests each distinct key that is not cached, and adds the returned headers. Payloads are
not modified. For a key without a value, the stage's policy passes the record unchanged, retries it,
or dead-letters it. Misses are cached as long as hits, unless the policy is to retry.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

from google.protobuf.message import DecodeError

from conveyor_registry.model import Miss
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.carrier.requests import field_lengths
from conveyor_sdk.wire import closed_pb2, lookup_pb2, record_pb2
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import CallFinished, Failure, FailureKind, Outputs
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.routing_table import StageFacts
from conveyor_sidecar.routing.services.lookup_cache import Found, LookupCache
from conveyor_sidecar.routing.services.service_responses import record_failures

FIND_METHOD = "/conveyor.service.v1.Lookup/Find"

Ask = Callable[[bytes], Awaitable[bytes]]


class Lookups:
    """Performs lookups and caches the results per stage instance.

    Attributes:
        cache: The cached results.
    """

    def __init__(self) -> None:
        self.cache = LookupCache()

    async def find(
        self,
        ask: Ask,
        effect: CallService,
        *,
        facts: StageFacts,
        call: record_pb2.Call,
    ) -> CallFinished:
        """Enrich the frame's records. `ask` sends a request to the service.

        Raises:
            ProtocolError: The response violates the contract.
            grpc.aio.AioRpcError: The call failed.
        """
        records = closed_pb2.RecordRun.FromString(effect.frame.body).records
        asked = dict.fromkeys(record.key for record in records)
        now_s = time.monotonic()
        found = self.cache.get(effect.instance, asked, now_s)
        keys = [key for key in asked if key not in found]
        failures: dict[bytes, Failure] = {}
        if keys:
            request = lookup_pb2.LookupRequest(call=call, keys=keys)
            values, failures = lookup_values(await ask(request.SerializeToString()), keys)
            found.update(values)
            if facts.cache_ms:
                lasting = facts.miss is not Miss.RETRY  # A retry must not hit a cached miss.
                kept = {k: v for k, v in values.items() if lasting or v is not None}
                self.cache.put(effect.instance, kept, now_s, now_s + facts.cache_ms / 1000)
        finished = _answer(effect, records, found, failures, facts.miss)
        finished.cached = len(records) - len(keys)
        return finished


def lookup_values(
    data: bytes, keys: Sequence[bytes]
) -> tuple[dict[bytes, Found], dict[bytes, Failure]]:
    """Parse a response into the results and the failures, each by key."""
    try:
        answer = lookup_pb2.LookupResponse.FromString(data)
    except DecodeError as error:
        raise ProtocolError("the response is not a valid LookupResponse") from error
    missing = answer.missing
    if len(answer.found) != len(keys) or (missing and len(missing) != len(keys)):
        raise ProtocolError(f"the response has {len(answer.found)} values for {len(keys)} keys")
    failures = {keys[one.index]: one for one in record_failures(answer.failures, len(keys))}
    values: dict[bytes, Found] = {
        key: None if missing and missing[place] else dict(answer.found[place].headers)
        for place, key in enumerate(keys)
        if key not in failures
    }
    return values, failures


def _answer(
    effect: CallService,
    records: Sequence[record_pb2.Record],
    found: Mapping[bytes, Found],
    failed: Mapping[bytes, Failure],
    miss: Miss,
) -> CallFinished:
    enriched = closed_pb2.ClosedTransformResponse()
    parents: list[int] = []
    failures: list[Failure] = []
    for place, record in enumerate(records):
        if record.key in failed:
            failures.append(replace(failed[record.key], index=place))
            continue
        headers = found[record.key]
        if headers is None and miss is not Miss.PASS:
            kind = FailureKind.RETRY if miss is Miss.RETRY else FailureKind.REJECT
            failures.append(Failure(place, kind, "the lookup has no value for the record's key"))
            continue
        if headers:
            record.headers.update(headers)
        enriched.records.append(record.SerializeToString())
        parents.append(place)
    body = enriched.SerializeToString()
    outputs = Outputs(
        body=body,
        lengths=write_u32(field_lengths(enriched.records)),
        parents=parents,
        traceparent=effect.frame.traceparent,
    )
    return CallFinished(effect.call_id, outputs, tuple(failures))
