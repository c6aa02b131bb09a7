"""Decoding a call's records in slices gives the same values and errors as decoding all at once."""

from __future__ import annotations

import random

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.carrier import native
from conveyor_sdk.handlers.calls.called_service import DECODED_AT_ONCE, each_value, read_values
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.record import other_fields
from conveyor_sdk.wire import record_pb2


def plain(value: dict) -> None: ...
def whole(value: Record[dict]) -> None: ...
def typed(value: Record[dict[str, int]]) -> None: ...


@pytest.mark.parametrize("compiled", sorted({False, native.COMPILED}))
@pytest.mark.parametrize("handler", [plain, whole, typed])
def test_slices_change_nothing(handler, compiled, monkeypatch):
    monkeypatch.setattr(native, "COMPILED", compiled)
    chance, asked = random.Random(1), transform(handler).input
    for count in (0, 1, DECODED_AT_ONCE, DECODED_AT_ONCE + 1, 350, 351):
        payloads = [
            b'{"n":%d}' % place if chance.random() < 0.99 else chance.choice([b"[]", b"{"])
            for place in range(count)
        ]
        others = [other_fields(Record(1, key=str(place))) for place in range(count % 2 * count)]
        request = TransformRequest(record_pb2.Call(), payloads, others, b"", 0, ())
        expected, errors = read_values(asked, request), {}
        pairs = list(each_value(asked, request, errors))
        assert pairs == list(zip(expected.indexes, expected.values, strict=True))
        assert repr(errors) == repr(expected.errors)
    assert errors
