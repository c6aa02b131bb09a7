"""A program sees the same JSON, whichever library writes or reads it."""

from __future__ import annotations

import enum
import json
import re
import tracemalloc
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk.carrier import native, payloads
from conveyor_sdk.values import json_text

pytest.importorskip("orjson")


class Colour(enum.Enum):
    RED = "red"
    UNKNOWN = float("nan")


class Pair(NamedTuple):
    left: int
    right: int


class Text(str):
    __slots__ = ()


LEAVES = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(st.characters())
    | st.sampled_from([2**63, 2**64, -(2**63) - 1, 1e-7, 1e22, "\ud800", "\x7f", "null"])
    | st.sampled_from([Colour.RED, Colour.UNKNOWN, Pair(1, 2), Text("text"), UUID(int=7)])
    | st.sampled_from([datetime(2026, 1, 2, tzinfo=UTC), timedelta(1), Decimal("1.50"), b"ab", {3}])
)
KEYS = st.text() | st.integers() | st.none() | st.booleans()
VALUES = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.tuples(inner, inner)
        | st.dictionaries(KEYS, inner, max_size=4)
    ),
    max_leaves=8,
)


def outcome(work: Callable[[], object]) -> object:
    """Return the result's repr, or the type and message of the error."""
    try:
        return repr(work())
    except (TypeError, ValueError, RecursionError) as error:
        return type(error), str(error)


def alone(work: Callable[[], object]) -> object:
    """Return the outcome with only the standard library."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_text, "orjson", None)
        return outcome(work)


@given(VALUES)
def test_both_write_the_same_values(value: object) -> None:
    def written() -> object:
        return json.loads(json_text.dumps(value))

    assert outcome(written) == alone(written)


@given(VALUES.map(lambda value: json.dumps(value, default=str, ensure_ascii=False)))
def test_both_read_the_same_values(text: str) -> None:
    payload = text.encode(errors="replace")
    assert outcome(lambda: json_text.loads(payload)) == alone(lambda: json_text.loads(payload))


@pytest.mark.parametrize(
    "text",
    [
        b"18446744073709551616",
        b"[-9223372036854775809]",
        b"-0",
        b"-0.0",
        b"1e999",
        b"NaN",
        b'{"a":Infinity}',
        b'"\\ud800"',
        b'{"a":1,"a":2}',
        b"\xef\xbb\xbf{}",
        b" {} ",
        b"{} {}",
        b"[1,]",
        b"01",
        b'"\x01"',
        b"\xff",
        b"",
        b"[" * 2_000 + b"]" * 2_000,
    ],
)
def test_both_read_odd_text_alike(text: bytes) -> None:
    assert outcome(lambda: json_text.loads(text)) == alone(lambda: json_text.loads(text))


def test_nulls_beside_numbers_are_written_and_a_number_that_is_none_is_refused() -> None:
    assert json_text.dumps({"a": None, "b": [1.5, None]}) == b'{"a":null,"b":[1.5,null]}'
    with pytest.raises(ValueError, match="not JSON"):
        json_text.dumps({"a": None, "b": [float("nan")]})


def test_texts_that_are_kept_take_hardly_more_memory_than_their_bytes() -> None:
    tracemalloc.start()
    try:
        kept = [json_text.dumps({"offset": place}) for place in range(1_000)]
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken < 100 * len(kept)


@given(st.text("09/:a", max_size=40), st.integers(1, 6))
def test_the_loop_finds_digits_in_a_row_wherever_they_stand(text: str, count: int) -> None:
    expected = re.search(f"[0-9]{{{count}}}", text) is not None
    for module in (payloads, native.payloads):
        assert module.has_digits(text.encode(), count) == expected
