"""Parses requests into payloads, leaving the other fields of each record serialized.

Most handlers need only the payload, and a transform's output inherits the other fields of its
input. Those fields are therefore cut out in one piece, and parsed only for a handler that takes a
`Record`. They are passed on unchanged, including fields from later releases.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import LINEAGE_BYTES, native
from conveyor_sdk.carrier.columns import sum_u32
from conveyor_sdk.carrier.progress import NO_PROGRESS, CallProgress
from conveyor_sdk.carrier.requests import run_lengths
from conveyor_sdk.wire import record_pb2, sink_pb2

_RECORDS_TAG = 0x12


@dataclass(slots=True)
class RecordsRequest:
    """A `TransformRequest` or a `SinkRequest`, which are the same on the wire.

    Attributes:
        call: The call's metadata.
        payloads: The payload of each record.
        others: The other fields of each record, serialized. Empty if no record has any.
        lineage: The 16-byte ID of each record, or empty.
        batch_id: The ID that the response must echo.
        turns: For a sink after an ordered edge, each record's ordering group. Otherwise empty.
        ended: For a transactional sink, 16 bytes for each mark below which all records are
            acknowledged.
        progress: For a transactional service, the commit marks.
    """

    call: record_pb2.Call
    payloads: list[bytes]
    others: list[bytes]
    lineage: bytes
    batch_id: int
    turns: Sequence[int]
    ended: bytes = b""
    progress: CallProgress = NO_PROGRESS

    @classmethod
    def parse(cls, data: bytes | memoryview) -> Self:
        """Parse a serialized request.

        Raises:
            DecodeError: The data is not a valid request.
        """
        data = bytes(data)
        at = native.loops.place_of(data, 0, _RECORDS_TAG) if native.COMPILED else -1
        lengths = run_lengths(data, at, opened=True)
        if lengths is not None:
            payloads, others = native.payloads.cut_payloads(data, at, lengths)
            rest = sink_pb2.SinkRequest.FromString(data[:at] + data[at + sum_u32(lengths) :])
            if not rest.records:
                return cls._of(rest, payloads, others)
        message = sink_pb2.SinkRequest.FromString(data)
        payloads = [record.payload for record in message.records]
        for record in message.records:
            record.ClearField("payload")
        others = [record.SerializeToString() for record in message.records]
        return cls._of(message, payloads, others if any(others) else [])

    @classmethod
    def _of(cls, message: sink_pb2.SinkRequest, payloads: list[bytes], others: list[bytes]) -> Self:
        progress = NO_PROGRESS
        if message.HasField("progress"):
            try:
                progress = CallProgress.from_wire(message.progress)
            except ValueError as error:
                raise DecodeError(str(error)) from error
        return cls(
            message.call,
            payloads,
            others,
            message.lineage,
            message.batch_id,
            message.turns,
            message.ended,
            progress,
        )

    def select(self, places: Sequence[int]) -> Self:
        """Return a copy of the request with only the records at the indexes `places`."""
        lineage, turns = self.lineage, self.turns
        starts = [LINEAGE_BYTES * place for place in places] if lineage else []
        return replace(
            self,
            payloads=[self.payloads[place] for place in places],
            others=[self.others[place] for place in places] if self.others else [],
            lineage=b"".join([lineage[start : start + LINEAGE_BYTES] for start in starts]),
            turns=[turns[place] for place in places] if turns else (),
        )


class TransformRequest(RecordsRequest):
    """Records for a transform."""

    __slots__ = ()


class SinkRequest(RecordsRequest):
    """Records for a sink."""

    __slots__ = ()
