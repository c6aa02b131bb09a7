"""Type hint inspection: unwrapping aliases and resolving the types of a class's fields."""

from __future__ import annotations

import dataclasses
import functools
import logging
import operator
import types
import typing
from collections.abc import Mapping
from typing import Any

_log = logging.getLogger("conveyor_sdk.type_hints")

_WRAPPERS = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired)


def unwrapped(hint: Any) -> Any:
    """Return the type behind `Annotated`, `NewType`, a type alias and similar wrappers."""
    origin = typing.get_origin(hint)
    if origin in _WRAPPERS or getattr(origin, "_name", "") == "ReadOnly":
        return unwrapped(typing.get_args(hint)[0])
    if isinstance(hint, typing.NewType):
        return unwrapped(hint.__supertype__)
    if isinstance(hint, dataclasses.InitVar):
        return unwrapped(hint.type)
    alias: Any = origin or hint
    if type(alias).__name__ == "TypeAliasType":
        given = dict(zip(alias.__type_params__, typing.get_args(hint), strict=False))
        return unwrapped(_substituted(alias.__value__, given))
    return types.NoneType if hint is None else hint


def members_of(hint: Any) -> list[Any]:
    """Return the unwrapped members of a union, or any other hint as the only member."""
    hint = unwrapped(hint)
    if typing.get_origin(hint) in (typing.Union, types.UnionType):
        return [member for argument in typing.get_args(hint) for member in members_of(argument)]
    return [hint]


def is_typed_dict(kind: type) -> bool:
    """Whether a class is a `TypedDict`, from `typing` or `typing_extensions`."""
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def name_of(hint: Any) -> str:
    """Return a hint as messages show it."""
    if isinstance(hint, type):
        return hint.__name__
    return str(hint).replace("typing.", "")


def field_hints(hint: Any) -> dict[str, Any]:
    """Return the type of each annotated attribute of a class, with type variables filled in."""
    kind = typing.get_origin(hint) or hint
    found: dict[str, Any] = {}
    for base in reversed(getattr(kind, "__orig_bases__", ())):
        if isinstance(typing.get_origin(base), type):
            found.update(field_hints(base))
    hints = {
        name: found[name] if name in found and name not in _own(kind) else one
        for name, one in _resolved(kind).items()
    }
    given = dict(zip(getattr(kind, "__parameters__", ()), typing.get_args(hint), strict=False))
    return {name: _substituted(one, given) for name, one in hints.items()}


def _own(kind: type) -> Mapping[str, Any]:
    return getattr(kind, "__annotations__", {})


def _substituted(hint: Any, given: Mapping[Any, Any]) -> Any:
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, hint)
    if given and not isinstance(hint, type) and (variables := getattr(hint, "__parameters__", ())):
        return operator.getitem(hint, tuple(given.get(one, one) for one in variables))
    return hint


@functools.cache
def _resolved(kind: type) -> dict[str, Any]:
    """Resolve each hint separately if need be, so that a bad one does not hide the others."""
    try:
        return typing.get_type_hints(kind, include_extras=True)
    except Exception:  # A hint is an arbitrary expression, so it can raise anything.
        return {
            name: _resolved_alone(owner, name, written)
            for owner in reversed(kind.__mro__)
            for name, written in _own(owner).items()
        }


def _resolved_alone(owner: type, name: str, written: object) -> Any:
    alone = type("Alone", (), {"__annotations__": {name: written}, "__module__": owner.__module__})
    nested = {key: one for key, one in vars(owner).items() if isinstance(one, type)}
    try:
        names = {owner.__name__: owner, **nested}
        return typing.get_type_hints(alone, localns=names, include_extras=True)[name]
    except Exception as error:  # A hint is an arbitrary expression, so it can raise anything.
        _log.warning(
            "The type hint of %s.%s cannot be resolved (%s), so the field keeps its JSON value."
            " Define or import the type at module level, outside of `if TYPE_CHECKING`.",
            *(owner.__name__, name, error),
        )
        return Any
