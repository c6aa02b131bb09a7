"""Record metadata is accepted in its natural forms, or rejected where it is supplied."""

from __future__ import annotations

import copy
import pickle
import re
from datetime import UTC, date, datetime
from typing import Any

import pytest

from conveyor_sdk import CodecError, Record, lookup, source, transform
from conveyor_sdk.record import to_wire
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import lookup_pb2


def test_text_is_a_key() -> None:
    """A string key is stored as its UTF-8 bytes."""
    record = Record(1, key="Zürich")
    assert record.key == "Zürich".encode()
    assert record == Record(1, key="Zürich".encode())
    assert to_wire(record).key == "Zürich".encode()
    assert Record(1, key=memoryview(b"a")).key == b"a"  # type: ignore[arg-type]


def test_none_is_nothing() -> None:
    """None for any metadata field is the same as omitting it."""
    empty = Record(1, key=None, type=None, headers=None, event_time=None, route=None)
    assert empty == Record(1)
    assert to_wire(empty) == to_wire(1)


def test_records_can_be_copied() -> None:
    """A frozen record can be pickled and copied, as queues between processes require."""
    record = Record([1], "k", "t", {"h": "v"}, datetime(2024, 5, 1, tzinfo=UTC), "errors")
    assert pickle.loads(pickle.dumps(record)) == copy.deepcopy(record) == record
    assert record.to("others") == Record([1], b"k", "t", {"h": "v"}, record.event_time, "others")


REFUSED = [
    ({"key": 17}, "key: 17 is an int; expected a string or bytes"),
    ({"key": 0}, "key: 0 is an int; expected a string or bytes"),
    ({"key": "\ud800"}, r"key: '\\ud800' is not valid Unicode"),
    ({"type": 3}, "type: 3 is an int; expected a string"),
    ({"headers": ["a"]}, r"headers: \['a'\] is a list; expected a mapping"),
    (
        {"headers": {"size": 3}},
        r"headers\['size'\]: 3 is an int; expected a string, for example str",
    ),
    ({"headers": {3: "size"}}, "the name of a header: 3 is an int; expected a string"),
    ({"headers": {"a": "\ud800"}}, r"headers\['a'\]: '\\ud800' is not valid Unicode"),
    ({"event_time": datetime(2024, 5, 1)}, "event_time: 2024-05-01 00:00:00 has no time zone"),
    (
        {"event_time": date(2024, 5, 1)},
        r"event_time: .* is a date; expected a datetime with a time",
    ),
    ({"event_time": "2024-05-01"}, "event_time: '2024-05-01' is a str; expected a datetime"),
    ({"route": 1}, "route: 1 is an int; expected a string"),
]


@pytest.mark.parametrize(("metadata", "reason"), REFUSED)
def test_what_cannot_be_sent_is_refused_where_it_is_given(
    metadata: dict[str, Any], reason: str
) -> None:
    """Invalid metadata raises an error that names the field and the expected type."""
    with pytest.raises(CodecError, match=f"^{reason}"):
        Record(1, **metadata)


@pytest.mark.parametrize(("metadata", "reason"), REFUSED[:-1])
def test_in_a_source_it_is_a_dead_letter(metadata: dict[str, Any], reason: str) -> None:
    """In a source, invalid metadata is dead-lettered, since raising would recur forever."""

    @source(name="rows", bounded=True)
    async def rows(resume):  # type: ignore[no-untyped-def]
        for number in range(resume or 0, 3):
            yield Record(number, **metadata) if number == 1 else number, number + 1

    run = run_pipeline(rows)
    assert run.written == [0, 2]
    (letter,) = run.dead_letters
    assert re.match(reason, letter.reason)
    assert letter.detail.startswith("Record(value=1")


def test_in_a_transform_it_ends_its_record_at_once() -> None:
    """In a transform, invalid metadata is dead-lettered without a retry."""

    @transform(name="keyed")
    def keyed(value: int) -> Record[int]:
        return Record(value, key=value if value == 1 else str(value))  # type: ignore[arg-type]

    run = run_pipeline(source_of([0, 1, 2]), keyed)
    assert run.written == [0, 2]
    ((letter),) = run.dead_letters
    assert (letter.attempts, letter.reason[:16]) == (1, "key: 1 is an int")
    assert "test_record.py" in letter.detail


@pytest.mark.asyncio
async def test_what_a_lookup_knows_is_text() -> None:
    """Lookup values become strings, and invalid Unicode fails only its own key."""

    @lookup
    def users(key: str) -> dict[str, object]:
        return {"since": date(2024, 5, 1), "age": 3, "name": "Ada"} if key == "a" else {"\ud800": 1}

    data = await users.answer(lookup_pb2.LookupRequest(keys=[b"a", b"b"]))
    answer = lookup_pb2.LookupResponse.FromString(data)
    assert answer.found[0].headers == {"since": "2024-05-01", "age": "3", "name": "Ada"}
    assert [failure.index for failure in answer.failures] == [1]
