"""The position notation, checked against what conveyor-sdk writes."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.pipelines.positions import PositionError, check, position_text, sought
from conveyor_sdk.positions.position import OpaquePositions, StableOffsets

SDK = OpaquePositions()


def of_sdk(value: object) -> Position:
    return Position(position=SDK.encode(value), ordinal=3)


def of_offset(number: int) -> Position:
    return Position(position=number.to_bytes(8, "big"), ordinal=number)


@pytest.mark.parametrize(
    ("position", "text"),
    [
        (of_sdk("b.csv"), "b.csv"),
        (of_sdk("c d.csv"), "c d.csv"),
        (of_sdk("17"), "17"),
        (of_sdk(17), "17"),
        (of_sdk(-1.5), "-1.5"),
        (of_sdk(["a.csv", 17]), '["a.csv",17]'),
        (of_sdk("start"), '"start"'),
        (of_sdk("0x17"), '"0x17"'),
        (of_sdk("als1XQ=="), '"als1XQ=="'),
        (of_sdk("a\nb"), r'"a\nb"'),
        (of_sdk(""), '""'),
        (of_sdk(2**63), f"j[{2**63}]"),
        (of_sdk(b"seven"), "base64:YnNldmVu"),
        (of_offset(200), "200"),
        (Position(position=StableOffsets().encode(199), ordinal=200), "200"),
        (Position(position=b"cursor-9"), "cursor-9"),
        (Position(position=b"start"), "base64:c3RhcnQ="),
        (Position(position=b"\x00\xff"), "base64:AP8="),
        (Position(), ""),
    ],
)
def test_a_position_is_shown_as_the_source_gave_it(position: Position, text: str) -> None:
    """Quotes and prefixes appear only where a string would be ambiguous."""
    assert position_text(position) == text


@pytest.mark.parametrize(
    ("committed", "typed", "meant"),
    [
        (of_sdk("a.csv"), "b.csv", SDK.encode("b.csv")),
        (of_sdk("a.csv"), "c d.csv", SDK.encode("c d.csv")),
        (of_sdk("a.csv"), "17", SDK.encode("17")),
        (of_sdk("a.csv"), '"start"', SDK.encode("start")),
        (of_sdk("a.csv"), 'j["b.csv"]', SDK.encode("b.csv")),
        (of_sdk("a.csv"), "NaN", SDK.encode("NaN")),
        (of_sdk(5), "17", SDK.encode(17)),
        (of_sdk(5), "als1XQ==", SDK.encode(5)),
        (of_sdk(0.5), "2", SDK.encode(2)),
        (of_sdk(["a", 1]), '["b", 2]', SDK.encode(["b", 2])),
        (of_sdk(b"seven"), "base64:YnRlbg==", SDK.encode(b"ten")),
        (of_offset(200), "150", 150),
        (of_offset(200), "0x0000000000000096", 150),
        (Position(position=b"cursor-9"), "cursor-8", b"cursor-8"),
        (Position(position=b"9"), "8", b"8"),
        (Position(position=b"\x00\xff"), "0x00fe", b"\x00\xfe"),
        (None, "17", 17),
        (None, "0x00ff", b"\x00\xff"),
        (None, 'j["b.csv"]', SDK.encode("b.csv")),
    ],
)
def test_what_is_typed_means_what_the_source_would_write(
    committed: Position | None, typed: str, meant: int | bytes
) -> None:
    """The last committed position determines the encoding, unless the text has a prefix."""
    assert sought(typed, committed) == meant


@pytest.mark.parametrize(
    ("committed", "typed", "said"),
    [
        (of_sdk(5), "b.csv", "the last committed one is 5"),
        (of_sdk(5), "1.5", "the last committed one is 5"),
        (of_sdk(5), "true", "the last committed one is 5"),
        (of_sdk(5), "0x00ff", "the last committed one is 5"),
        (of_sdk(b"seven"), "ten", "the last committed one is base64:YnNldmVu"),
        (of_offset(200), "b.csv", "the last committed one is 200"),
        (of_offset(200), "0x96", "the last committed one is 200"),
        (Position(position=b"\x00\xff"), "ten", "the last committed one is base64:AP8="),
        (None, "b.csv", 'give j["b.csv"] if it uses conveyor-sdk'),
    ],
)
def test_what_the_source_cannot_read_is_refused_with_an_example(
    committed: Position | None, typed: str, said: str
) -> None:
    """It is rejected before the seek is sent to the routers."""
    with pytest.raises(PositionError) as refused:
        sought(typed, committed)
    assert said in str(refused.value)


JSON = st.recursive(
    st.text() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.booleans(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@given(
    JSON.map(SDK.encode)
    | st.binary(min_size=1, max_size=40)
    | st.text(min_size=1, max_size=40).map(str.encode)
    | st.binary(min_size=1, max_size=40).map(base64.b64encode),
    st.integers(0, 2**63 - 1),
)
def test_what_is_shown_can_be_given_back(data: bytes, ordinal: int) -> None:
    """Every position round-trips byte for byte."""
    position = Position(position=data, ordinal=ordinal)
    text = position_text(position)
    check(text)
    meant = sought(text, position)
    assert (meant.to_bytes(8, "big") if isinstance(meant, int) else meant) == data
