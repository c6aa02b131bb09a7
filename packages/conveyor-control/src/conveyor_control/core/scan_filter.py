"""The parser for scan filters, a subset of the SQL `WHERE` clause.

    state = 'failed' AND attempts >= 3 AND NOT (service IN ('a', 'b') OR detail IS NULL)
    name LIKE 'order-%' AND at BETWEEN '2026-01-01' AND '2026-02-01T12:00Z'

A filter is sent as text to every node that has rows, so it must mean the same everywhere and be
safe to run. It can only compare values within one row: there are no functions, subqueries or
evaluated code. This module parses the text into a tree, and `conveyor_control.scan.arrow_filter`
applies it.

Column names may be "double-quoted", and strings are 'single-quoted'. Keywords are case-insensitive.
As in SQL, a comparison with null is neither true nor false, and the row is omitted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple, NoReturn

FILTER_CHARACTERS_MAX = 65_536
_DEPTH_MAX = 50
_NUMBER_CHARACTERS_MAX = 40

Value = str | int | float | bool | None


class FilterError(ValueError):
    """A filter is malformed or does not match the table. The message says where."""


class Column(NamedTuple):
    """A reference to a column by name."""

    name: str


class Literal(NamedTuple):
    """A constant."""

    value: Value


Operand = Column | Literal


class Compare(NamedTuple):
    """`left OP right`; the operator is one of = != < <= > >=."""

    operator: str
    left: Operand
    right: Operand


class In(NamedTuple):
    """`operand IN (values)`."""

    operand: Operand
    values: tuple[Value, ...]


class Like(NamedTuple):
    """`operand LIKE pattern`. `%` matches any text, `_` one character; backslash escapes."""

    operand: Operand
    pattern: str
    any_case: bool


class IsNull(NamedTuple):
    """`operand IS NULL`."""

    operand: Operand


class Not(NamedTuple):
    """`NOT condition`."""

    condition: Condition


class And(NamedTuple):
    """A conjunction of conditions."""

    conditions: tuple[Condition, ...]


class Or(NamedTuple):
    """A disjunction of conditions."""

    conditions: tuple[Condition, ...]


Condition = Compare | In | Like | IsNull | Not | And | Or | Column | Literal


def parse_filter(text: str) -> Condition:
    """Parse a filter.

    Raises:
        FilterError: The filter is malformed. The message gives the position and what was expected.
    """
    if len(text) > FILTER_CHARACTERS_MAX:
        raise FilterError(f"a filter can have at most {FILTER_CHARACTERS_MAX} characters")
    reader = _Reader(text)
    condition = reader.either()
    if reader.kind != "end":
        reader.fail("AND, OR or the end")
    return condition


def columns_of(condition: Condition) -> set[str]:
    """Return the names of all columns that a condition references."""
    found: set[str] = set()
    open_parts: list[object] = [condition]
    while open_parts:
        part = open_parts.pop()
        if isinstance(part, Column):
            found.add(part.name)
        elif isinstance(part, tuple) and not isinstance(part, Literal):
            open_parts.extend(part)
    return found


# Tokeniser

_TOKEN = re.compile(
    r"""\s*(?:
      (?P<number>[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?(?![\w.]))
    | (?P<text>'(?:[^']|'')*')
    | (?P<quoted>"(?:[^"]|"")+")
    | (?P<word>[^\W\d]\w*)
    | (?P<sign><=|>=|<>|!=|==|[=<>(),])
    | (?P<end>\Z)
    )""",
    re.VERBOSE,
)
_KEYWORDS = frozenset(
    {"and", "or", "not", "in", "is", "null", "like", "ilike", "between", "true", "false"}
)
_OPERATORS = {sign: sign for sign in ("=", "!=", "<", "<=", ">", ">=")} | {"==": "=", "<>": "!="}
_CONSTANTS: dict[str, Value] = {"true": True, "false": False, "null": None}


def _tokens(text: str) -> Iterator[tuple[str, str, int]]:
    """Yield `(kind, text, position)` per token. Keywords and symbols are their own kind."""
    place = 0
    while True:
        found = _TOKEN.match(text, place)
        if found is None or found.lastgroup is None:
            start = place + len(text[place:]) - len(text[place:].lstrip())
            quote = text[start : start + 1]
            if quote and quote in "'\"" and text[start : start + 2] != '""':
                raise FilterError(
                    f"the quote at character {start + 1} of the filter is not closed: "
                    f"{text[start : start + 30]}; to include a {quote} inside quotes, write it "
                    "twice"
                )
            _fail(text, start, "a column, a value, a comparison or a parenthesis")
        kind, word = found.lastgroup, found[found.lastgroup]
        if kind == "sign" or (kind == "word" and word.lower() in _KEYWORDS):
            kind = word.lower()
        yield kind, word, found.start(found.lastgroup)
        if kind == "end":
            return
        place = found.end()


def _fail(text: str, place: int, wanted: str) -> NoReturn:
    there = repr(text[place : place + 30]) if text[place:].strip() else "the end"
    raise FilterError(f"at character {place + 1} of the filter, {there}: expected {wanted}")


# Parser


class _Reader:
    """A recursive descent parser with one method per precedence level."""

    def __init__(self, text: str) -> None:
        self._filter = text
        # Tokenise everything first, because an unclosed quote can explain an earlier syntax error.
        self._tokens = iter(list(_tokens(text)))
        self._depth = 0
        self.kind, self._word, self._place = next(self._tokens)

    def fail(self, wanted: str) -> NoReturn:
        _fail(self._filter, self._place, wanted)

    def either(self) -> Condition:
        """Parse conditions separated by OR."""
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            self.fail(f"at most {_DEPTH_MAX} levels of nested parentheses and NOTs")
        conditions = [self._all()]
        while self._take("or"):
            conditions.append(self._all())
        self._depth -= 1
        return conditions[0] if len(conditions) == 1 else Or(tuple(conditions))

    def _all(self) -> Condition:
        conditions = [self._negated()]
        while self._take("and"):
            conditions.append(self._negated())
        return conditions[0] if len(conditions) == 1 else And(tuple(conditions))

    def _negated(self) -> Condition:
        negated = False
        while self._take("not"):
            negated = not negated
        condition = self._condition()
        return Not(condition) if negated else condition

    def _condition(self) -> Condition:
        if self._take("("):
            inner = self.either()
            self._expect(")")
            return inner
        operand = self._operand()
        if self.kind in _OPERATORS:
            operator = _OPERATORS[self._next()]
            return Compare(operator, operand, self._operand())
        if self._take("is"):
            negated = self._take("not")
            self._expect("null")
            return Not(IsNull(operand)) if negated else IsNull(operand)
        if self._take("not"):
            if self.kind not in {"in", "like", "ilike", "between"}:
                self.fail("IN, LIKE or BETWEEN")
            return Not(self._range_of(operand))
        if self.kind in {"in", "like", "ilike", "between"}:
            return self._range_of(operand)
        return operand

    def _range_of(self, operand: Operand) -> Condition:
        """Parse the rest of an IN, LIKE or BETWEEN condition."""
        keyword = self._next().lower()
        if keyword == "between":
            lower = self._operand()
            self._expect("and")
            return And((Compare(">=", operand, lower), Compare("<=", operand, self._operand())))
        if keyword != "in":
            if self.kind != "text":
                self.fail("a pattern in single quotes")
            return Like(operand, _unquoted(self._next()), keyword == "ilike")
        self._expect("(")
        values = [self._value()]
        while self._take(","):
            values.append(self._value())
        self._expect(")")
        return In(operand, tuple(values))

    def _operand(self) -> Operand:
        if self.kind == "word":
            return Column(self._next())
        if self.kind == "quoted":
            return Column(_unquoted(self._next()))
        return Literal(self._value("a column, a number, true, false, or a string in single quotes"))

    def _value(self, wanted: str = "a number, true, false, or a string in single quotes") -> Value:
        if self.kind == "text":
            return _unquoted(self._next())
        if self.kind == "number" and len(self._word) <= _NUMBER_CHARACTERS_MAX:
            word = self._next()
            return int(word) if word.lstrip("+-").isdecimal() else float(word)
        if self.kind not in _CONSTANTS:
            self.fail(wanted)
        return _CONSTANTS[self._next().lower()]

    def _next(self) -> str:
        word = self._word
        self.kind, self._word, self._place = next(self._tokens)
        return word

    def _take(self, kind: str) -> bool:
        if self.kind != kind:
            return False
        self._next()
        return True

    def _expect(self, kind: str) -> None:
        if not self._take(kind):
            self.fail(kind.upper())


def _unquoted(word: str) -> str:
    quote = word[0]
    return word[1:-1].replace(quote * 2, quote)


def pinned_texts(condition: Condition) -> dict[str, str]:
    """Return the columns that the condition requires to equal one string, with the strings.

    A caller whose rows are partitioned by such a column needs to read only one partition.
    """
    match condition:
        case And(conditions):
            return {name: text for one in conditions for name, text in pinned_texts(one).items()}
        case Compare("=", Column(name), Literal(str(text))):
            return {name: text}
    return {}
