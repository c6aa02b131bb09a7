"""The fast path for flat JSON lines gives the table of Arrow's parser, or declines."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from itertools import accumulate

import pyarrow as pa
import pyarrow.json
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sdk.carrier import json_spans, native
from conveyor_sdk.readers.jsonl.flat_lines import flat_table
from conveyor_sdk.readers.line_arrays import line_bounds

SCHEMA = pa.schema({"i": pa.int64(), "f": pa.float64(), "s": pa.string(), "ié": pa.bool_()})
LINES = '{"i": -10, "f": 1.5e3, "s": "é", "ié": true}\n{"s":"","x":0.1,"f":null,"ié":false}\r\n'
PIECES = [
    *(bytes([byte]) for byte in b'{}[]",:\\ \t\r\n\0\xff-+.01eEifsx'),
    *(b"", b"null", b"NaN", b"e400", b"9" * 19, b"9" * 400, b'"i":null,', b'"x":1,', b"\\u0069"),
]
TEXT = st.text(st.characters(codec="utf-8", min_codepoint=32, exclude_characters='"\\'))
ROW = st.fixed_dictionaries(
    {"other": TEXT | st.booleans()},
    optional={
        "i": st.none() | st.integers(-(2**63), 2**63 - 1),
        "f": st.floats(width=32, allow_nan=False, allow_infinity=False) | st.integers(0, 2**70),
        "s": st.none() | TEXT,
        "ié": st.none() | st.booleans(),
    },
)


@pytest.fixture(autouse=True, scope="module", params=["installed", "interpreted"])
def each_form(request: pytest.FixtureRequest) -> Iterator[None]:
    """The source raises IndexError where the compiled code would leave a buffer."""
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "interpreted":
            patch.setattr(native, "json_spans", json_spans)
        yield


def is_accepted(data: bytes, *, skips_others: bool = True) -> bool:
    table = flat_table(data, data.count(b"\n") or 1, SCHEMA, skips_others=skips_others)
    if table is not None:
        options = pyarrow.json.ParseOptions(SCHEMA, False, "ignore" if skips_others else "error")
        expected = pyarrow.json.read_json(pa.BufferReader(data), parse_options=options)
        assert repr(table.to_pylist()) == repr(expected.to_pylist()), data
    return table is not None


@pytest.mark.long
@settings(max_examples=50, deadline=None, derandomize=True, suppress_health_check=["too_slow"])
@given(st.lists(ROW, min_size=1, max_size=4))
def test_flat_rows_are_accepted(rows: list[dict]) -> None:
    data = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows).encode()
    assert is_accepted(data)
    assert not is_accepted(data, skips_others=False)


@pytest.mark.long
def test_damaged_lines_are_declined_or_parsed_as_by_arrow() -> None:
    chance, count, accepted = random.Random(0), 3000, 0
    for _ in range(count):
        data = bytearray(LINES.encode())
        for _ in range(chance.randint(1, 2)):
            at = chance.randrange(len(data) + 1)
            data[at : at + chance.randrange(4)] = chance.choice(PIECES)
        accepted += is_accepted(bytes(data))
    assert 0.02 < accepted / count < 0.5


@pytest.mark.parametrize(
    "pairs",
    ['"i":1.0', '"i":01', '"i":"1"', '"ié":1', '"s":1', '"i":null,"i":1', f'"i":{2**63}', '"i":1,'],
)
def test_a_bad_line_is_declined(pairs: str) -> None:
    assert not is_accepted(f"{{{pairs}}}\n".encode())


@pytest.mark.long
@pytest.mark.parametrize("filler", ["a", "#", " ", "]", "é"])
def test_every_byte_of_a_long_string_is_checked(filler: str) -> None:
    for at in range(17):
        for byte in b'\0\n\x1f !"#[\\]\x7f\x80\xa2\xdc\xff':
            text = (filler * at).encode() + bytes([byte]) + (filler * (16 - at)).encode()
            assert is_accepted(b'{"s":"%s"}\n' % text) == (byte in b" !#[]\x7f"), text


@pytest.mark.long
@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.lists(st.integers(0, 200), min_size=1), st.sampled_from([b"\n", b"\r"]))
def test_short_and_long_lines_are_found(lengths: list[int], terminator: bytes) -> None:
    data = b"x" + terminator.join(b"x" * length for length in lengths)
    ends = accumulate(map(len, data.splitlines(keepends=True)))
    assert line_bounds(data, terminator).tolist() == [0, *ends]
