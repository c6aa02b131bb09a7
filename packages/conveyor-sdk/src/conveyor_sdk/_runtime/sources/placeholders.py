"""The placeholders (`Oversize`) that a source sends for input that becomes a dead letter."""

from __future__ import annotations

import hashlib
import logging

from conveyor_sdk.carrier import FRAME_BYTES_TARGET, RECORD_BYTES_MAX
from conveyor_sdk.carrier.record_run import SourceRun
from conveyor_sdk.errors import Busy, Reject
from conveyor_sdk.handlers.calls.failures import valid_text
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.record import Record, to_wire
from conveyor_sdk.source_events import Unreadable
from conveyor_sdk.values.json_forms import depicted
from conveyor_sdk.wire import source_pb2

_TEXT_CHARACTERS_MAX = 4000
_log = logging.getLogger("conveyor_sdk.partition_stream")


class Placeholders:
    """Creates the placeholders of one open partition, and adds them to its run.

    Args:
        source: The partition's source.
        partition: The partition's name.
        run: Its buffer of single records.
        keeps_records: Whether the sidecar stores `Oversize.record`.

    Attributes:
        size: The serialized size of the placeholders in the run, which does not count them.
    """

    def __init__(
        self, source: Source, partition: str, run: SourceRun, *, keeps_records: bool
    ) -> None:
        self.size = 0
        self._source = source
        self._partition = partition
        self._run = run
        self._keeps_records = keeps_records
        self._has_logged = False

    def has_room_for(self, record: bytes) -> bool:
        """Return whether a placeholder with this record may join those that are not sent yet."""
        return not self.size or self.size + len(record) <= FRAME_BYTES_TARGET

    def can_keep(self, record: bytes) -> bool:
        """Return whether a dead letter can hold this serialized record."""
        return self._keeps_records and len(record) <= RECORD_BYTES_MAX

    def record_of(self, unreadable: Unreadable, position: object) -> bytes:
        """Serialize the record for the dead letter of unreadable input.

        Raises:
            Busy: The sidecar would not store the record.
            Reject: The record is too large for a dead letter.
        """
        data = unreadable.data
        if not isinstance(data.value if isinstance(data, Record) else data, bytes):
            raise TypeError(f"Unreadable takes bytes or a Record of bytes, not {depicted(data)}")
        record = to_wire(data).SerializeToString()
        if self.can_keep(record):
            return record
        what = f"the input at position {depicted(position)} is unreadable ({unreadable.reason})"
        if not self._keeps_records:
            raise Busy(f"{what}, and this sidecar cannot store it as a dead letter; upgrade it")
        raise _too_large(f"{what}. It", len(record))

    def add_too_large(self, value: object, position: object, size: int) -> None:
        """Add the size and the digest of a record that exceeds the size limit.

        Raises:
            Reject: The source is a queue, which would delete the only copy of the record.
        """
        if self._source.acknowledge_early:
            raise _too_large(f"the record at position {depicted(position)}", size)
        digest = hashlib.sha256(to_wire(value).payload).digest()
        self._add(position, source_pb2.Oversize(size=size, sha256=digest))

    def add(self, position: object, reason: str, detail: str, record: bytes = b"") -> None:
        """Add the reason why input cannot be sent, an excerpt, and optionally all of it."""
        reason = valid_text(reason[:_TEXT_CHARACTERS_MAX])
        detail = valid_text(detail[:_TEXT_CHARACTERS_MAX])
        self._add(position, source_pb2.Oversize(reason=reason, detail=detail, record=record))
        if not self._has_logged:
            self._has_logged = True
            _log.warning(
                "source %s, partition %s: the record at position %s is dead-lettered: %s; "
                "further such records are not logged",
                *(self._source.name, self._partition, depicted(position), reason),
            )

    def remove(self, placeholder: source_pb2.Oversize) -> None:
        """Note that a placeholder has been cut from the run. Call this before changing it."""
        self.size -= placeholder.ByteSize()
        self._run.unsent -= 1

    def _add(self, position: object, placeholder: source_pb2.Oversize) -> None:
        placeholder.position = self._source.positions.encode(position)
        placeholder.offset = self._run.last if self._source.stable_offsets else 0
        self.size += placeholder.ByteSize()
        self._run.add_unsent(placeholder)


def _too_large(subject: str, size: int) -> Reject:
    return Reject(
        f"{subject} has {size} bytes, but a record or dead letter holds at most "
        f"{RECORD_BYTES_MAX}. The partition stops so that it is not lost; remove it from the "
        "input, or skip it with `conveyor seek`"
    )
