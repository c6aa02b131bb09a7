"""CEL conditions, an optional extra that is validated like the built-in language."""

import sys

import pytest

from conveyor_registry.model import cel
from conveyor_registry.model.predicate import PredicateError, parse_predicate


def test_without_the_extra_the_author_learns_what_to_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without the extra, parsing a CEL condition fails with the name of the extra to install."""
    monkeypatch.setitem(sys.modules, "cel_expr_python", None)
    cel._environment.cache_clear()
    with pytest.raises(PredicateError, match=r"conveyor-registry\[cel\]"):
        parse_predicate('cel: record.key == "a"')
    cel._environment.cache_clear()


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ('record.type.startsWith("fl") && record.headers["carrier"] in ["AA", "UA"]', True),
        ('record.key.matches("^k[0-9]+$")', True),
        ("record.event_time > 1000 && size(record.headers) == 1", True),
        ('record.headers["absent"] == ""', False),
        ('int(record.headers["carrier"]) > 3', False),
    ],
)
def test_it_sees_what_the_small_language_sees(text: str, holds: bool) -> None:
    """CEL sees the same fields, and a condition that cannot be evaluated is false."""
    pytest.importorskip("cel_expr_python", reason="the extra conveyor-registry[cel] is missing")
    predicate = parse_predicate(f"cel: {text}")
    assert predicate.matches(b"k17", "flight", 2_000, {"carrier": "AA"}) is holds


@pytest.mark.parametrize(
    ("text", "reason", "at"),
    [
        ("cel: record.typ == 'x'", "undeclared reference", ".typ"),
        ("cel: record.type == 3", "no matching overload", "=="),
        ("cel: record.key ==\n  'a' &&& true", "Syntax error", "& true"),
        ("cel: record.key", "must evaluate to true or false", "record"),
    ],
)
def test_a_mistake_has_its_position(text: str, reason: str, at: str) -> None:
    """An error's position refers to the original text, including the `cel:` prefix."""
    pytest.importorskip("cel_expr_python", reason="the extra conveyor-registry[cel] is missing")
    with pytest.raises(PredicateError, match=reason) as refused:
        parse_predicate(text)
    assert text[refused.value.position :].startswith(at)
