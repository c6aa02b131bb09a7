"""Makes a lookup respond like a transform that adds headers, as its sidecar does."""

from __future__ import annotations

from conveyor_sdk.carrier import Frame
from conveyor_sdk.handlers.lookups import Lookup
from conveyor_sdk.testing.table_rows import records_of
from conveyor_sdk.wire import closed_pb2, lookup_pb2, record_pb2

_MISSES = {"retry": record_pb2.FAILURE_KIND_RETRY, "dead-letter": record_pb2.FAILURE_KIND_REJECT}


async def enriched(lookup: Lookup, call: record_pb2.Call, frame: Frame, miss: str) -> bytes:
    """Look up the distinct keys of a frame, and return a serialized transform response."""
    records = records_of(frame)
    places = {key: place for place, key in enumerate(dict.fromkeys(one.key for one in records))}
    request = lookup_pb2.LookupRequest(call=call, keys=list(places))
    results = lookup_pb2.LookupResponse.FromString(await lookup.answer(request))
    failed = {one.index: one for one in results.failures}
    response = closed_pb2.ClosedTransformResponse()
    for index, record in enumerate(records):
        place = places[record.key]
        if place in failed:
            response.failures.append(failed[place])
            response.failures[-1].index = index
        elif results.missing[place] and miss in _MISSES:
            reason = "the lookup has no value for the record's key"
            response.failures.add(index=index, kind=_MISSES[miss], reason=reason)
        else:
            record.headers.update(results.found[place].headers)
            response.records.append(record.SerializeToString())
            response.parents.append(index)
    return response.SerializeToString()
