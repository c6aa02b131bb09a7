"""Decodes records for the edges that need their metadata: conditions and keys.

Records normally travel undecoded. Only an edge with `when` or `order: key` needs the key, type,
headers or event time. The last decoded body is cached, so a frame is decoded once however many
edges inspect it.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence

from google.protobuf.message import DecodeError

from conveyor_registry.model import Predicate
from conveyor_sdk.carrier import Frame, key_hash
from conveyor_sdk.carrier.edge_selection import matching
from conveyor_sdk.carrier.frame import write_u64
from conveyor_sdk.wire import closed_pb2, record_pb2


class RecordInspector:
    """Decodes frame bodies. It is shared across routing tables, as compiled conditions are."""

    def __init__(self) -> None:
        self._body = b""
        self._records: Sequence[record_pb2.Record] = ()

    def of(self, body: bytes) -> Sequence[record_pb2.Record]:
        """Return the records of a body that was validated on arrival."""
        if body is not self._body:
            try:
                self._records = closed_pb2.RecordRun.FromString(body).records
            except DecodeError:
                self._records = ()
            self._body = body
        return self._records

    def condition(self, predicate: Predicate) -> Callable[[Frame], Sequence[int]]:
        """Return a function that gives the indexes of a frame's matching records."""
        matches = predicate.matches
        return lambda frame: matching(self.of(frame.body), matches)

    def key_hashes(self, body: bytes) -> bytes:
        """Return the u64 column of the records' key hashes."""
        hashes: dict[bytes, int] = {}
        column = array("Q")
        for record in self.of(body):
            key = record.key
            value = hashes.get(key)
            if value is None:
                value = hashes[key] = key_hash(key)
            column.append(value)
        return write_u64(column)
