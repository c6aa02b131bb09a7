"""Recognizes records that are known to crash a stage's service, before it is called.

The routing table carries their fingerprints. A fingerprint is a digest of a record's content, so
the record is recognized wherever it comes from: reread by another owner, resent by another sidecar,
or produced again upstream. Hashing its bytes would not be enough, because protobuf does not fix the
order of fields and headers, and a process may serialize the same record differently after a
restart. The digest therefore covers the fields sorted by number, with the headers sorted too.

Only records with the size of a quarantined record are hashed, so a stage without any pays nothing.

Redriven records bypass the quarantine, because an operator has asked to retry them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import blake2b

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.protobuf_fields import Field, fields_of

FINGERPRINT_BYTES = 16
_PERSON = b"conveyor-poison"
_MESSAGES = frozenset({4, 5})
"""The message-typed fields of `Record`: header entries and the event time."""


def fingerprint(record: bytes) -> bytes:
    """Return a record's fingerprint, given its bytes in a frame's body."""
    return _digest(_in_order(record))


def fingerprints(record: bytes) -> tuple[bytes, ...]:
    """Return all of a record's fingerprints; some sidecars report that of the raw bytes."""
    ordered = _in_order(record)
    return (_digest(record),) if ordered == record else (_digest(ordered), _digest(record))


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=FINGERPRINT_BYTES, person=_PERSON).digest()


def _in_order(record: bytes) -> bytes:
    """Return a record with its fields sorted, still encoded as a field of a frame's body.

    Repeated fields are sorted by their bytes. That covers headers, and maps that this release does
    not know.
    """
    try:
        (outer,) = fields_of(record)
        if not isinstance(outer.value, bytes):
            return record
        parts = sorted([(field.number, _inner(field)) for field in fields_of(outer.value)])
    except ValueError:
        return record  # It cannot be parsed, so use its bytes.
    return _with_value(outer, [part for _, part in parts])


def _inner(field: Field[bytes]) -> bytes:
    """Return the bytes of a record's field, with its subfields sorted if it is a message."""
    if field.number not in _MESSAGES or not isinstance(field.value, bytes):
        return field.raw
    parts = sorted([(part.number, part.raw) for part in fields_of(field.value)])
    return _with_value(field, [part for _, part in parts])


def _with_value(field: Field[bytes], parts: list[bytes]) -> bytes:
    """Return a field with its value replaced by the same bytes in another order."""
    assert isinstance(field.value, bytes)
    return field.raw[: len(field.raw) - len(field.value)] + b"".join(parts)


@dataclass(frozen=True, slots=True)
class Quarantine:
    """The quarantined records of one stage.

    Attributes:
        fingerprints: The records' fingerprints.
        sizes: Their sizes in a frame's body.
    """

    fingerprints: frozenset[bytes] = frozenset()
    sizes: frozenset[int] = frozenset()

    @classmethod
    def of(cls, records: Iterable[tuple[bytes, int]]) -> Quarantine:
        """Build a quarantine from (fingerprint, size) pairs."""
        known = list(records)
        return cls(frozenset(one for one, _ in known), frozenset(size for _, size in known))

    def places(self, frame: Frame) -> list[int]:
        """Return the indexes of the quarantined records in a frame."""
        if not self.fingerprints:
            return []
        suspects = [place for place, size in enumerate(frame.lengths) if size in self.sizes]
        if not suspects:
            return []
        starts, indexes = frame.starts(), frame.origin_indexes
        return [
            place
            for place in suspects
            if not frame.origins[indexes[place]].replay_id
            and not self.fingerprints.isdisjoint(
                fingerprints(frame.body[starts[place] : starts[place + 1]])
            )
        ]
