"""The parts of the `redis` connectors that need no server."""

import random

import pytest

from conveyor_connectors.redis.cursor import Cursor, Extent, exact_offsets, offset_of
from conveyor_connectors.redis.entries import EntryFormat
from conveyor_connectors.redis.source import RedisSource
from conveyor_connectors.validation import check_written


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


@pytest.mark.parametrize(
    ("model", "config", "message"),
    [
        (RedisSource, {"url": "redis://:hunter2@cache", "stream": "s"}, "remove the credentials"),
        (RedisSource, {"url": "cache:6379", "stream": "s"}, "expected redis://"),
        (RedisSource, {"url": "redis://cache/x", "stream": "s"}, "number of a database"),
        (RedisSource, {"url": "redis://cache", "stream": "s", "format": "raw"}, "needs field"),
    ],
)
def test_mistakes_are_explained(model, config, message):
    problems = str(check_written(model, config))
    assert message in problems
    assert "hunter2" not in problems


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
