"""Convert Pydantic validation errors to `Problem` objects with readable messages."""

import types
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any, Union, get_args, get_origin

from pydantic import BaseModel, ValidationError

from conveyor_registry.model.names import nearest
from conveyor_registry.model.problem import Path, Problem

PROBLEMS_MAX = 100
_WORDS_MAX = 300


def problems_of(
    error: ValidationError,
    model: type[BaseModel],
    data: Any,
    keep: Callable[[Any], bool] | None = None,
) -> list[Problem]:
    """Convert a Pydantic validation error to a list of problems.

    The problem for an unknown key suggests the closest known key, and the problem for an invalid
    enumeration value lists the valid ones. Paths use the keys that the author wrote (the aliases).
    If `keep` is given, it selects among the details of the error.
    """
    problems: list[Problem] = []
    for details in list(filter(keep, error.errors(include_url=False)))[:PROBLEMS_MAX]:
        path = _data_path(details["loc"])
        problems.append(_problem(details, path, model, data))
    return list(dict.fromkeys(problems))


def _data_path(location: Sequence[str | int]) -> Path:
    return tuple(part for part in location if part != "[key]")


def _problem(details: Any, path: Path, model: type[BaseModel], data: Any) -> Problem:
    kind, value = details["type"], details["input"]
    context = details.get("ctx", {})
    if kind == "extra_forbidden":
        known = known_keys(model, path[:-1])
        word = str(path[-1])
        close = nearest(word, known)
        message = f"unknown key {word[:80]!r}"
        if close is None and known:
            message += f"; valid keys: {', '.join(sorted(known))}"
        return Problem.error(path, message, close)
    if kind == "missing":
        return Problem.error(path[:-1] or path, f"the key {path[-1]!r} is missing")
    if kind in ("enum", "literal_error"):
        expected = str(context.get("expected", "")).replace("'", "")
        words = [word.strip() for part in expected.split(" or ") for word in part.split(",")]
        close = nearest(value, words) if isinstance(value, str) else None
        return Problem.error(path, f"{_shown(value)} is not one of: {', '.join(words)}", close)
    if value is None and kind.endswith("_type"):
        return Problem.error(path, "the key has no value")
    if kind == "string_type":
        return Problem.error(path, f"expected a string, not {_shape(value)}")
    if kind in ("model_type", "dict_type", "model_attributes_type"):
        return Problem.error(path, f"expected a mapping, not {_shape(value)}")
    if kind in ("list_type", "tuple_type"):
        return Problem.error(path, f"expected a list, not {_shape(value)}")
    if kind in _LENGTHS:
        limit, word = context[_LENGTHS[kind][0]], _LENGTHS[kind][1]
        return Problem.error(path, f"{context['actual_length']} given; {word} {limit}")
    if kind in _BOUNDS:
        limit = context[_BOUNDS[kind][0]]
        return Problem.error(path, f"{_shown(value)} is {_BOUNDS[kind][1]} {limit}")
    message = details["msg"].removeprefix("Value error, ")
    return Problem.error(path, message)


_LENGTHS = {
    "too_short": ("min_length", "the minimum is"),
    "too_long": ("max_length", "the maximum is"),
}
_BOUNDS = {
    "greater_than_equal": ("ge", "too small; the minimum is"),
    "greater_than": ("gt", "too small; it must be above"),
    "less_than_equal": ("le", "too large; the maximum is"),
    "less_than": ("lt", "too large; it must be below"),
}


def _shown(value: Any) -> str:
    return repr(value)[:_WORDS_MAX]


def _shape(value: Any) -> str:
    if isinstance(value, dict):
        return "a mapping"
    if isinstance(value, list | tuple):
        return "a list"
    return _shown(value)


def known_keys(model: type[BaseModel], path: Path) -> set[str]:
    """Return the valid keys at a path, or an empty set where any key is allowed."""
    current: Any = model
    for part in path:
        current = _step(current, part)
        if current is None:
            return set()
    found = _model_in(current)
    if found is None:
        return set()
    short: Iterable[str] = getattr(found, "short_keys", ())
    return {field.alias or name for name, field in found.model_fields.items()} | {*short}


def _step(annotation: Any, part: str | int) -> Any:
    if isinstance(part, int):
        arguments = get_args(_unwrapped(annotation))
        return arguments[0] if arguments else None
    model = _model_in(annotation)
    if model is None:
        return None
    for name, field in model.model_fields.items():
        if part in (field.alias or name, name):
            return field.annotation
    return None


def _model_in(annotation: Any) -> type[BaseModel] | None:
    plain = _unwrapped(annotation)
    return plain if isinstance(plain, type) and issubclass(plain, BaseModel) else None


def _unwrapped(annotation: Any) -> Any:
    while True:
        origin = get_origin(annotation)
        if origin is Annotated:
            annotation = get_args(annotation)[0]
        elif origin in (Union, types.UnionType):
            annotation = next(a for a in get_args(annotation) if a is not types.NoneType)
        else:
            return annotation
