"""Sets `Record.upstream` without parsing the records."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire import record_pb2


def with_upstream(frame: Frame, stage: str) -> Frame:
    """Return a frame whose records name `stage` as their sender, overriding any earlier one."""
    field, body = record_pb2.Record(upstream=stage).SerializeToString(), frame.body
    records = []
    for start, end in pairwise(frame.starts()):
        content = start + 2  # It follows the tag and the length, which is a varint.
        while content < end and body[content - 1] & 0x80:
            content += 1
        records.append(record_field(body[content:end] + field))
    return replace(frame, body=b"".join(records), lengths_column=write_u32(map(len, records)))
