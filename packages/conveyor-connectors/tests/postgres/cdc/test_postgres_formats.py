import struct
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_connectors.postgres.cdc import pgoutput
from conveyor_connectors.postgres.cdc.pgoutput import UNCHANGED, MalformedMessageError, parse
from conveyor_connectors.postgres.cdc.position import Known, Position
from conveyor_connectors.postgres.cdc.settings import TABLES_MAX
from conveyor_sdk.positions.position import OpaquePositions

HEADER = b"w" + bytes(24)
texts = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=8)
oids, lsns, shorts = (st.integers(0, 2**bits - 1) for bits in (32, 64, 16))
rows = st.lists(texts | st.sampled_from([None, UNCHANGED]), max_size=5)
attributes = st.builds(pgoutput.Attribute, texts, oids, st.integers(-1, 99), st.booleans())
tables = st.lists(st.builds(Known, oids, st.integers(0, 1600), shorts), max_size=3)


def encoded(tag, row):
    if row is None:
        return b""
    marks = {None: b"n", UNCHANGED: b"u"}
    values = [marks.get(one) or b"t" + len(one.encode()).to_bytes(4) + one.encode() for one in row]
    return tag + len(row).to_bytes(2) + b"".join(values)


def assert_only_the_whole_parses(data, expected):
    assert parse(data) == expected
    for length in range(len(data)):
        with pytest.raises(MalformedMessageError):
            parse(data[:length])


@given(st.sampled_from([b"I", b"U", b"UK", b"UO", b"DK", b"DO"]), oids, rows, rows)
def test_changes_round_trip(form, oid, old, new):
    kind, tag = form[:1], form[1:]
    old, new = old if tag else None, None if kind == b"D" else new
    data = HEADER + kind + oid.to_bytes(4) + encoded(tag, old) + encoded(b"N", new)
    assert_only_the_whole_parses(data, pgoutput.Change(oid, kind == b"I", old, new, tag == b"O"))


@given(oids, texts, st.lists(attributes, max_size=3))
def test_relations_round_trip(oid, name, columns):
    data = (
        HEADER + b"R" + oid.to_bytes(4) + f"{name}\0{name}\0d".encode() + len(columns).to_bytes(2)
    )
    for one in columns:
        data += bytes([one.is_identity]) + one.name.encode()
        data += struct.pack("!xIi", one.type_oid, one.modifier)
    assert_only_the_whole_parses(data, pgoutput.Relation(oid, columns))


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_the_parsers_error(body):
    for start in (b"", b"k", *(HEADER + bytes([kind]) for kind in b"BCRIUDT")):
        with suppress(MalformedMessageError):
            assert isinstance(parse(start + body), pgoutput.Message | None)


@given(lsns, oids, tables, tables, st.none() | st.lists(texts, min_size=1, max_size=3))
def test_positions_round_trip(lsn, count, copied, pending, after):
    position = Position(1, 2, 3, lsn, count, copied, pending, after)
    position.altered = {one.oid for one in (copied + pending)[::2]}
    assert Position.decode(position.encode()) == position


def test_a_position_with_the_most_tables_can_be_stored_with_any_key():
    for length in range(150, 250):
        position = Position(1, 2, 3, 4, pending=[Known(1, 2, 3)] * TABLES_MAX, after=["x" * length])
        assert OpaquePositions().encode(position.encode())
