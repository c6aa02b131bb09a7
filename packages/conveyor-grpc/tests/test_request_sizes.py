"""Small requests with very many elements, and malformed requests."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_grpc.errors import InvalidRequestError, TooLargeError
from conveyor_grpc.request_sizes import FIELDS_MAX, UNCHECKED_BYTES_MAX, bounded_parser
from conveyor_grpc.wire.admin_pb2 import ApplyRequest
from conveyor_grpc.wire.dead_letters_pb2 import LetterSelection
from conveyor_grpc.wire.sidecar_pb2 import RegisterSidecarRequest, SidecarHeartbeatRequest
from conveyor_sdk.wire.info_pb2 import ServiceDescription

parse_apply: Any = bounded_parser(ApplyRequest.FromString)
parse_registration: Any = bounded_parser(RegisterSidecarRequest.FromString)


@pytest.mark.long
def test_two_million_empty_elements_are_refused_before_anybody_looks_at_them() -> None:
    """Each takes four bytes. Elements in nested messages count too."""
    field = ApplyRequest(documents=[b""]).SerializeToString()
    with pytest.raises(TooLargeError, match="more than 200,000 elements"):
        parse_apply(field * 2_000_000)
    labels = {str(number): "" for number in range(120_000)}
    described = ServiceDescription(labels=labels)
    request = RegisterSidecarRequest()
    for _ in range(2):
        request.services.add(description=described)
    with pytest.raises(TooLargeError, match="limit reached in labels"):
        parse_registration(request.SerializeToString())


def test_a_source_with_as_many_partitions_as_there_may_be_is_read() -> None:
    request = RegisterSidecarRequest()
    names = [f"{number:0200}" for number in range(10_000)]
    for _ in range(5):
        request.services.add(description=ServiceDescription(partitions=names))
    assert parse_registration(request.SerializeToString()) == request


@pytest.mark.parametrize("data", [b"\xff" * 10, b"\x0a\x7f", b"\x0b" * 200])
def test_what_is_no_message_is_said_to_be_none(data: bytes) -> None:
    """Covers truncated data, invalid wire types and deeply nested groups."""
    with pytest.raises(InvalidRequestError, match="cannot parse the request"):
        parse_apply(data)
    large = ApplyRequest(documents=[bytes(UNCHECKED_BYTES_MAX)]).SerializeToString()
    with pytest.raises(InvalidRequestError, match="cannot parse the request"):
        parse_apply(large + data)


def test_what_is_refused_was_never_parsed() -> None:
    """Parsed, two million empty stages would take 400 MiB."""
    parsed = []

    def parse(data: bytes) -> SidecarHeartbeatRequest:
        parsed.append(len(data))
        return SidecarHeartbeatRequest.FromString(data)

    bounded: Any = bounded_parser(parse)
    with pytest.raises(TooLargeError, match="limit reached in stages"):
        bounded(SidecarHeartbeatRequest(stages=[{}]).SerializeToString() * 2_000_000)
    assert not any(parsed)


def test_packed_numbers_count_each_and_other_fields_have_a_bound_too() -> None:
    """Otherwise the counting itself would block the event loop."""
    parse: Any = bounded_parser(LetterSelection.FromString)
    assert parse(LetterSelection(numbers=[1 << 60] * 200_000).SerializeToString())
    with pytest.raises(TooLargeError, match="limit reached in numbers"):
        parse(LetterSelection(numbers=[1 << 60] * 200_001).SerializeToString())
    with pytest.raises(TooLargeError, match="fields"):
        parse_apply(ApplyRequest(dry_run=True).SerializeToString() * (FIELDS_MAX + 1))


def test_a_large_request_with_fields_of_every_form_is_read() -> None:
    """The request includes fields from a later release."""
    stage = {
        "pipeline": "p" * 400,
        "records_in": 1 << 63,
        "watermark": {"event_time": {"nanos": 1}},
    }
    request = SidecarHeartbeatRequest(load=0.5, stages=[stage | {"released": ["a"]}] * 1_024)
    later = b"\xfd\x07abcd" + b"\xfb\x07\x08\x01\xfc\x07"  # A fixed32 field and a group.
    parse: Any = bounded_parser(SidecarHeartbeatRequest.FromString)
    found = parse(later + request.SerializeToString())
    found.DiscardUnknownFields()
    assert found == request
