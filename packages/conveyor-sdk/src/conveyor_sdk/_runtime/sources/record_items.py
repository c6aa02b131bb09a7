"""The fast path for a `Record` that a source with stable offsets has yielded."""

from __future__ import annotations

from time import monotonic

from conveyor_sdk.carrier import OFFSET_MAX
from conveyor_sdk.carrier.record_run import LOOK, NOT_TAKEN, TAKEN, SourceRun
from conveyor_sdk.errors import CodecError
from conveyor_sdk.record import PAYLOAD_BYTES_MAX, Record, other_fields
from conveyor_sdk.tables.frames import is_table
from conveyor_sdk.values.codec import encode


def take_record(run: SourceRun, item: object) -> int:
    """Like `SourceRun.take`, for a `Record`. An item that has any fault is left to the caller."""
    if type(item) is not tuple or len(item) != 2:
        return NOT_TAKEN
    record, offset = item
    if type(record) is not Record or type(offset) is not int or not run.last < offset <= OFFSET_MAX:
        return NOT_TAKEN
    if type(record.value) is not dict and is_table(record.value):
        return NOT_TAKEN
    try:
        payload, others = encode(record.value), other_fields(record)
    except CodecError:
        return NOT_TAKEN
    if len(payload) + len(others) > PAYLOAD_BYTES_MAX:
        return NOT_TAKEN
    run.add(payload, others)
    run.marks.append(offset)
    run.last = offset
    return LOOK if run.count == 1 or run.full or monotonic() >= run.look_at else TAKEN
