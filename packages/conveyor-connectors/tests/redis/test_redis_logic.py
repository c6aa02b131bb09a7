"""The parts of the `nats` and `redis` connectors that need no server."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_connectors.nats.messages import Delivery, parse_headers
from conveyor_connectors.nats.sink import NatsSink
from conveyor_connectors.nats.source import NatsSource
from conveyor_connectors.redis.cursor import Cursor, Extent, exact_offsets, offset_of
from conveyor_connectors.redis.entries import EntryFormat
from conveyor_connectors.redis.source import RedisSource
from conveyor_connectors.shared.queues.payloads import incoming
from conveyor_connectors.validation import check_written
from conveyor_sdk import Record


@pytest.mark.parametrize("seed", range(10))
def test_the_cursor_reports_exactly_the_trims_of_unread_entries(seed):
    chance, cursor, offsets, trimmed = random.Random(seed), Cursor(1, 0), [5], 0
    for _ in range(200):
        for _ in range(chance.randrange(4)):
            offsets.append(offsets[-1] + chance.choice((1, 50)))
        trimmed = min(len(offsets), trimmed + chance.randrange(4))
        kept, end = offsets[trimmed:], offsets[-1] + 1
        stream = Extent(kept[0] if kept else end, end, len(offsets), trimmed)
        assert bool(cursor.loss(stream)) == any(one >= cursor.offset for one in offsets[:trimmed])
        page = [one for one in kept if one >= cursor.offset][: chance.randint(1, 2)]
        cursor.advance(stream, len(page), page[-1] + 1 if page else end)


@given(st.binary())
def test_garbage_does_not_hide_a_later_header(garbage):
    assert parse_headers(b"NATS/1.0\r\n%s\r\nTrace-Id: a:b\r\n\r\n" % garbage)["Trace-Id"] == "a:b"


@pytest.mark.parametrize("reply", [b"$JS.ACK.s.c.1.2.3.4.5", b"$JS.ACK.hub.acc.s.c.1.2.3.4.5.x"])
def test_both_forms_of_the_reply_subject(reply):
    assert Delivery.of((b"", reply, b"", b"")) == (2, 3, 4, 5)


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
        (RedisSource, {"url": "redis://:hunter2@cache", "stream": "s"}, "remove the credentials"),
        (RedisSource, {"url": "cache:6379", "stream": "s"}, "expected redis://"),
        (RedisSource, {"url": "redis://cache/x", "stream": "s"}, "number of a database"),
        (RedisSource, {"url": "redis://cache", "stream": "s", "format": "raw"}, "needs field"),
        (NatsSource, {"url": "nats://a,tls://b", "stream": "s"}, "same scheme"),
        (NatsSource, {"url": "nats://a", "stream": "orders.eu"}, "without spaces, dots"),
        (NatsSource, {"url": "nats://a", "stream": "s", "subject": ">.a"}, "expected a subject"),
        (NatsSink, {"url": "nats://a", "subject": "a.*"}, "without wildcards"),
        (NatsSink, {"url": "nats://a", "subject": "a.{b"}, "unmatched"),
    ],
)
def test_mistakes_are_explained(model, config, message):
    problems = str(check_written(model, config))
    assert message in problems
    assert "hunter2" not in problems


def test_a_byte_order_mark_is_removed_only_from_valid_json():
    valid, broken = (Record(text.encode("utf-8-sig"), "key") for text in ("[1]", "[1"))
    assert incoming(valid, "json", "a message") == Record(b"[1]", "key")
    assert incoming(valid, "raw", "a message") is valid
    assert incoming(broken, "json", "a message").data is broken


@pytest.mark.parametrize(("field", "kind"), [(None, "json"), ("a", "json"), ("a", "raw")])
def test_a_page_is_converted_like_its_entries(field, kind):
    form = EntryFormat("s", field, kind)
    others = [[b"a", value] for value in ('"é"'.encode(), b'"\xff"', b"", b"1,2")]
    for fields in (*others, [b"b", b"1"], [b"a", b"1"] * 2, [b"a", b"1", b"h", b"x"]):
        entries = [(b"1-0", [b"a", b"1"]), (b"1-1", fields)]
        values = [form.record(*one, None) for one in entries]
        assert form.payloads(entries) == (values if type(values[1]) is bytes else None)


def test_only_supported_ids_have_exact_offsets():
    ids = [b"0-1", b"%d-%d" % (2**43 - 2, 2**20 - 2)]
    assert exact_offsets(ids) == list(map(offset_of, ids))
    for parts in [(2**43 - 1, 0), (1, 2**20 - 1), (2**64 - 1, 2**64 - 1)]:
        assert exact_offsets([b"0-1", b"%d-%d" % parts]) is None
