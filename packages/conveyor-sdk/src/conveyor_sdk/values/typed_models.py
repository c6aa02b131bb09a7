"""Prepares JSON values for pydantic, which validates its own models.

pydantic writes a model by field name but reads it by alias, and it reads a JSON number through a
float even for a `Decimal` field. Both silently change a value, so the keys are renamed and the
numbers are quoted first. This module does not import pydantic, which is not a dependency.
"""

from __future__ import annotations

import dataclasses
import functools
import types
import typing
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, NamedTuple

from conveyor_sdk.values import json_text


class _Layout(NamedTuple):
    """The keys of a model's JSON object.

    Attributes:
        hints: The type of each field, by the key that the model reads.
        renamed: The key that the model reads, by the key that the SDK writes, where they differ.
        written: The keys that the SDK writes.
        computed: The keys that the model writes but does not read.
    """

    hints: dict[str, Any]
    renamed: dict[str, str]
    written: frozenset[str]
    computed: frozenset[str]


def is_pydantic(kind: type) -> bool:
    """Whether pydantic knows how to validate a class."""
    return hasattr(kind, "model_validate") or hasattr(kind, "__get_pydantic_core_schema__")


def validator_for(kind: Any, number: Callable[[Any], object], *, exact: bool) -> Callable[..., Any]:
    """Return a function that converts a JSON value to `kind` or raises `ValueError`.

    Args:
        kind: A class for which `is_pydantic` is true.
        number: Converts a fractional JSON number for a `Decimal` field.
        exact: Whether fractional numbers arrive as `Decimal`.
    """
    if not hasattr(kind, "model_validate"):
        from pydantic import TypeAdapter  # noqa: PLC0415 - the hint has imported it

        adapter = TypeAdapter(kind)
        return lambda value: adapter.validate_python(json_text.with_floats(value))
    inside = _models_in(kind, {})
    options = {"by_name": True} if any(map(_has_alias_path, inside)) else {}
    layouts = [_layout(model) for model in inside]
    renames = any(one.renamed or one.computed for one in layouts)
    quotes = exact or any(any(map(_names_decimal, one.hints.values())) for one in layouts)
    # In strict mode pydantic accepts a string for a date only from JSON text.
    strict = any(getattr(model, "model_config", {}).get("strict") for model in inside)

    def validate(value: Any) -> Any:
        if renames or (quotes and _has_fraction(value)):
            value = _prepared(kind, value, number)
        if strict:
            return kind.model_validate_json(json_text.dumps(value), **options)
        return kind.model_validate(value, **options)

    return validate


def by_alias(kind: type, value: dict[str, Any]) -> dict[str, Any]:
    """Return an object with the keys that a pydantic model or pydantic dataclass reads."""
    hints, renamed, written, computed = _layout(kind)
    if computed:
        value = {key: item for key, item in value.items() if key not in computed}
    if not renamed:
        return value
    if not written <= value.keys():  # from another producer: an alias takes precedence
        renamed = {
            name: alias
            for name, alias in renamed.items()
            if alias not in value and name not in hints
        }
    return {renamed.get(key, key): item for key, item in value.items()}


def field_hints(kind: type) -> Mapping[str, Any]:
    """Return the type of each field, by the key that `by_alias` gives it."""
    return _layout(kind).hints


def _prepared(hint: Any, value: Any, number: Callable[[Any], object]) -> Any:
    kind = type(value)
    if kind is float or kind is Decimal:
        members = _members(hint)
        return number(value) if Decimal in members and float not in members else float(value)
    if kind is not dict and kind is not list:
        return value
    members = _members(hint)
    if len(members) > 1 and kind is dict:
        members = sorted(members, key=lambda member: -_resemblance(member, value))
    for member in members:
        base, arguments = typing.get_origin(member) or member, typing.get_args(member)
        if getattr(base, "__pydantic_root_model__", False):
            return _prepared(_layout(base).hints["root"], value, number)
        if kind is dict and _has_fields(base):
            hints = _layout(base).hints
            return {
                key: item if type(item) in _UNCHANGED else _prepared(hints.get(key), item, number)
                for key, item in by_alias(base, value).items()
            }
        if not arguments or not isinstance(base, type):
            continue
        if kind is dict and issubclass(base, Mapping):
            return {key: _prepared(arguments[-1], item, number) for key, item in value.items()}
        if kind is list and not issubclass(base, Mapping):
            fixed = base is tuple and len(arguments) == len(value) and ... not in arguments
            each = arguments if fixed else arguments[:1] * len(value)
            return [_prepared(one, item, number) for one, item in zip(each, value, strict=True)]
    return json_text.with_floats(value)


_UNCHANGED = frozenset({str, int, bool, types.NoneType})


def _has_fraction(value: Any) -> bool:
    kind = type(value)
    if kind is not dict and kind is not list:
        return kind not in _UNCHANGED
    items = value.values() if kind is dict else value
    return not _UNCHANGED.issuperset(map(type, items)) and any(map(_has_fraction, items))


def _resemblance(member: Any, value: dict[str, Any]) -> int:
    """Score a member of a union: by its `Literal` tags, then by the keys it shares."""
    if not _has_fields(member):
        return 0
    hints, value = _layout(member).hints, by_alias(member, value)
    for key, hint in hints.items():
        tagged = typing.get_origin(hint) is typing.Literal and key in value
        if tagged and value[key] not in typing.get_args(hint):
            return -1
    return len(hints.keys() & value.keys())


def _members(hint: Any) -> list[Any]:
    if isinstance(hint, type):
        return [hint]
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return _members(arguments[0])
    if origin in (typing.Union, types.UnionType):
        return [member for argument in arguments for member in _members(argument)]
    return [hint]


def _names_decimal(hint: Any) -> bool:
    return hint is Decimal or any(map(_names_decimal, typing.get_args(hint)))


def _has_fields(kind: Any) -> bool:
    return isinstance(kind, type) and (
        hasattr(kind, "model_fields")
        or dataclasses.is_dataclass(kind)
        or typing.is_typeddict(kind)
        or hasattr(kind, "__required_keys__")
    )


def _models_in(hint: Any, found: dict[type, None]) -> dict[type, None]:
    inner = typing.get_args(hint)
    if _has_fields(hint) and hint not in found:
        found[hint] = None
        inner = tuple(_layout(hint).hints.values())
    for one in inner:
        _models_in(one, found)
    return found


def _fields(kind: Any) -> Mapping[str, Any]:
    return getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})


def _has_alias_path(kind: type) -> bool:
    return any(field.validation_alias and not _alias(field) for field in _fields(kind).values())


def _alias(field: Any) -> str | None:
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    return next((choice for choice in choices if isinstance(choice, str)), None)


@functools.cache
def _layout(kind: Any) -> _Layout:
    if not getattr(kind, "__pydantic_complete__", True) and hasattr(kind, "model_rebuild"):
        kind.model_rebuild(raise_errors=False)
    fields, config = _fields(kind), getattr(kind, "model_config", {})
    if not fields:
        try:
            return _Layout(typing.get_type_hints(kind), {}, frozenset(), frozenset())
        except NameError:
            return _Layout({}, {}, frozenset(), frozenset())
    hints, keys = {}, {}
    for name, field in fields.items():
        read = (config.get("validate_by_alias", True) and _alias(field)) or name
        hints[read] = field.annotation
        if not field.exclude:
            keys[(config.get("serialize_by_alias") and field.serialization_alias) or name] = read
    renamed = {written: read for written, read in keys.items() if written != read}
    computed = frozenset(getattr(kind, "model_computed_fields", ())).difference(hints)
    return _Layout(hints, renamed, frozenset(keys), computed)
