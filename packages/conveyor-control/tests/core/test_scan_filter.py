"""Static analysis of scan filters. Their evaluation is tested in `scan/`."""

from __future__ import annotations

import pytest

from conveyor_control.core.scan_filter import columns_of, parse_filter, pinned_texts


@pytest.mark.parametrize(
    ("text", "pinned"),
    [
        ("a = 'x'", {"a": "x"}),
        ("a = 'x' AND (b = 'y' AND n > 3)", {"a": "x", "b": "y"}),
        ("a = 'x' OR b = 'y'", {}),
        ("NOT a = 'x'", {}),
        ("a != 'x' AND n = 1", {}),
    ],
)
def test_a_column_is_pinned_if_only_one_text_can_fit(text: str, pinned: dict[str, str]) -> None:
    assert pinned_texts(parse_filter(text)) == pinned


def test_every_column_is_found() -> None:
    condition = parse_filter("a = b OR NOT (c IN ('d') AND \"e f\" LIKE 'g') OR h IS NULL")
    assert columns_of(condition) == {"a", "b", "c", "e f", "h"}
