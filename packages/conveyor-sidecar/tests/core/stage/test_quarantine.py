"""A record's fingerprint depends on its content, not on the order of its encoded fields."""

from __future__ import annotations

import itertools
from hashlib import blake2b

import pytest

from conveyor_sdk.wire import record_pb2, sink_pb2
from conveyor_sidecar.core.stage.quarantine import Quarantine, fingerprint, fingerprints
from conveyor_sidecar.core.stage.suspects import Suspects, Suspicion
from conveyor_sidecar.core.table import InstanceKey
from sidecar_harness.harness import frame_of

PAYLOAD, KEY = b"\x0a\x01p", b"\x12\x01k"
HEADERS = [b"\x22\x06\x0a\x01%c\x12\x01%c" % (name, name) for name in b"abc"]
# Field 1023 stands for a map that a later release might add.
UNKNOWN = [b"\xfa\x3f\x02xx", b"\xfa\x3f\x02yy"]


def in_body(*fields: bytes) -> bytes:
    """Encode a record as it appears in a frame's body."""
    record = b"".join(fields)
    return b"\x12" + bytes([len(record)]) + record


def as_released(record: bytes) -> bytes:
    """Return the first release's fingerprint, which hashes the bytes as received."""
    return blake2b(record, digest_size=16, person=b"conveyor-poison").digest()


def test_the_order_of_headers_and_fields_makes_no_difference() -> None:
    """The fingerprint ignores field order, which protobuf does not guarantee."""
    fields = [PAYLOAD, KEY, *HEADERS, *UNKNOWN]
    found = {fingerprint(in_body(*order)) for order in itertools.permutations(fields)}
    assert len(found) == 1
    turned = b"\x22\x06\x12\x01a\x0a\x01a"  # The value precedes the key.
    assert fingerprint(in_body(PAYLOAD, KEY, turned, *HEADERS[1:], *UNKNOWN)) in found
    assert fingerprint(in_body(PAYLOAD, KEY, *HEADERS[1:], *UNKNOWN)) not in found


def test_what_protobuf_writes_has_one_digest() -> None:
    """The fingerprint does not depend on the order in which headers were set."""
    names = [f"header-{number}" for number in range(20)]
    found = set()
    for order in (names, names[::-1], names[10:] + names[:10]):
        record = record_pb2.Record(payload=b"p", headers=dict.fromkeys(order, "x"))
        found.add(fingerprint(sink_pb2.SinkRequest(records=[record]).SerializeToString()))
    assert len(found) == 1


@pytest.mark.parametrize("fields", [[PAYLOAD], [PAYLOAD, KEY, HEADERS[0]], [PAYLOAD, *HEADERS]])
def test_a_digest_that_the_first_release_reported_is_recognised(fields: list[bytes]) -> None:
    """A fingerprint from the first release matches if the bytes are in the same order."""
    record = in_body(*fields)
    assert as_released(record) in fingerprints(record)
    if len(fields) < 4:
        assert fingerprint(record) == as_released(record)


@pytest.mark.parametrize("record", [b"killer", b"\x12\x03\xff\xff\xff", b"\x12\x02\x0b\x0c"])
def test_what_is_no_record_is_known_by_its_bytes(record: bytes) -> None:
    """Malformed bytes, which can also crash a service, are fingerprinted as they are."""
    assert fingerprint(record) == as_released(record)


def test_a_killer_is_set_aside_however_it_is_written() -> None:
    """Both the quarantine and the local suspects match any encoding of a poison record."""
    ways = [in_body(PAYLOAD, *order).decode() for order in itertools.permutations(HEADERS)]
    known = Quarantine.of([(fingerprint(ways[0].encode()), len(ways[0]))])
    suspects, place = Suspects(), InstanceKey("p", "k", 0)
    suspects.remember(place, frame_of(ways[0]), Suspicion(answered=1, deaths_alone=1))
    for way in ways:
        frame = frame_of("x", way, "y")
        assert known.places(frame) == [1]
        assert [count for _, count in suspects.among(place, frame)] == [1, 1, 1]
