"""Edge conditions in CEL, for cases that the built-in `predicate` language cannot express.

A `when` that begins with `cel:` is a Common Expression Language expression over the same four
fields: `record.key`, `record.type`, `record.headers` and `record.event_time` (Unix milliseconds).
Compilation reports unknown names, type mismatches and non-boolean results, with their position. If
evaluation fails for a record, for example because a header is missing or is not a number, the
record does not match.

CEL requires the `cel` extra of conveyor-registry on the routers, which validate expressions, and on
the sidecars, which evaluate them. Google's implementation limits the cost of an expression.
Evaluation takes about 25 µs per record, roughly twenty times as long as the built-in language.
"""

import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

PREFIX = "cel:"
MISSING = (
    "CEL support is not installed; install conveyor-registry[cel] on all routers and sidecars, "
    "or write the condition without cel:"
)

_WHERE = re.compile(r"<input>:(\d+):(\d+): ([^\n]*)")


class CelMistake(ValueError):  # noqa: N818 - an error in the user's expression
    """A CEL expression is invalid. `position` is a character offset after the prefix."""

    def __init__(self, reason: str, position: int = 0) -> None:
        super().__init__(reason)
        self.reason = reason
        self.position = position


def compile_cel(text: str) -> Callable[[bytes, str, int, Mapping[str, str]], bool]:
    """Compile an expression, given without its `cel:` prefix.

    Raises:
        CelMistake: The expression is invalid, or the `cel` extra is not installed.
    """
    environment, boolean = _environment()
    try:
        expression = environment.compile(text)
    except RuntimeError as error:
        raise cel_mistake(text, str(error)) from error
    if expression.return_type() != boolean:
        raise CelMistake("the expression must evaluate to true or false")

    def matches(key: bytes, type_: str, event_time_ms: int, headers: Mapping[str, str]) -> bool:
        record = {
            "record.key": key.decode("utf-8", "replace"),
            "record.type": type_,
            "record.event_time": event_time_ms,
            "record.headers": dict(headers),
        }
        return expression.eval(data=record).value() is True

    return matches


@cache
def _environment() -> tuple[Any, Any]:
    try:
        from cel_expr_python import cel  # noqa: PLC0415 - optional dependency
    except ImportError as error:
        raise CelMistake(MISSING) from error
    return cel.NewEnv(variables=record_variables(cel)), cel.Type.BOOL


def record_variables(cel: Any) -> dict[str, Any]:
    """Return the types of the `record.*` variables, given the CEL library's module."""
    text = cel.Type.STRING
    return {
        "record.key": text,
        "record.type": text,
        "record.event_time": cel.Type.INT,
        "record.headers": cel.Type.Map(text, text),
    }


def cel_mistake(text: str, said: str) -> CelMistake:
    """Convert the compiler's message about an expression."""
    found = _WHERE.search(said)
    if found is None:
        return CelMistake(said.splitlines()[0])
    lines = text.splitlines(keepends=True)[: int(found[1]) - 1]
    return CelMistake(found[3], len("".join(lines)) + int(found[2]) - 1)
