"""Converts the strings of a stage's `config` to a dataclass or a pydantic model.

A service cannot tell which values came from secret references, so no message quotes any value.
"""

from __future__ import annotations

import contextlib
import dataclasses
import difflib
import enum
import functools
import inspect
import json
import types
import typing
from collections.abc import Iterator, Mapping
from datetime import timedelta
from decimal import Decimal
from typing import Any

from conveyor_sdk.errors import ConfigError, text_of
from conveyor_sdk.process.redaction import Redactor
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.values.json_forms import with_article
from conveyor_sdk.values.type_hints import field_hints, members_of, name_of
from conveyor_sdk.values.typed_values import Misfit, is_supported, strict_maker

CACHED_MAX = 1_024
"""How many distinct configurations of one service stay converted."""

_FORMS = {
    int: "an integer",
    float: "a number",
    Decimal: "a decimal number",
    bool: "true or false",
    bytes: "base64",
    timedelta: "a duration such as 30s",
}


class TypedConfig:
    """The class that a handler's `config` parameter names.

    Raises:
        TypeError: The class cannot hold a configuration.
    """

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self._adapter: Any = None
        self._takes_any_key = False
        self._required: list[str] = []
        self._cached = functools.lru_cache(CACHED_MAX)(self._convert)
        if hasattr(kind, "__pydantic_validator__"):
            from pydantic import TypeAdapter  # noqa: PLC0415 - the class has imported it

            self._adapter = TypeAdapter(kind)
            options = getattr(kind, "model_config", getattr(kind, "__pydantic_config__", {}))
            self._takes_any_key = options.get("extra") == "allow"
            self._hints = dict(_model_keys(kind, options))
        elif isinstance(kind, type) and dataclasses.is_dataclass(kind):
            hints, parameters = field_hints(kind), inspect.signature(kind).parameters
            self._hints = {name: hints.get(name, Any) for name in parameters}
            self._required = [name for name, one in parameters.items() if one.default is one.empty]
            for name, hint in self._hints.items():
                if not is_supported(hint):
                    raise TypeError(
                        f"cannot convert a string to {name_of(hint)} for {kind.__name__}.{name}; "
                        "declare the field as str, or use a pydantic model"
                    )
        else:
            raise TypeError(
                "annotate config with a dataclass or a pydantic model, or read the strings from "
                "ctx.config"
            )

    def of(self, config: Mapping[str, str]) -> object:
        """Return the instance for a stage's `config`. Calls with equal strings share it.

        Raises:
            ConfigError: A key is unknown or missing, or a value is invalid.
        """
        return self._cached(frozenset(config.items()))

    def _convert(self, items: frozenset[tuple[str, str]]) -> object:
        texts = dict(sorted(items))
        values: dict[str, object] = {}
        problems: dict[str, str] = {}
        """By the key that is meant, so that a misspelt key is not also reported as missing."""
        for key, text in texts.items():
            if key in self._hints or self._takes_any_key:
                values[key] = text
            elif meant := self._nearest(key, texts):
                problems[meant] = f"unknown key {key!r} (did you mean {meant!r}?)"
            else:
                problems[key] = f"unknown key {key!r} (keys: {', '.join(self._hints) or 'none'})"
        hidden = Redactor(part for text in texts.values() for part in _parts(text))
        try:
            if self._adapter is None:
                made = self._dataclass(values, problems)
            else:
                made = self._model(values, problems, hidden)
        except (Exception, SystemExit) as error:  # Raised by the class's own validation.
            problems[""] = hidden(f"{type(error).__name__}: {text_of(error)}")
        if problems:
            raise ConfigError("; ".join(problems.values()))
        return made

    def _nearest(self, key: str, present: Mapping[str, str]) -> str | None:
        absent = {one.lower(): one for one in self._hints if one not in present}
        return next(map(absent.get, difflib.get_close_matches(key.lower(), absent, 1)), None)

    def _dataclass(self, values: dict[str, Any], problems: dict[str, str]) -> object:
        for key in self._required:
            if key not in values:
                problems.setdefault(key, f"missing key {key!r}")
        for key, text in values.items():
            try:
                values[key] = _converted(self._hints[key], text)
            except Misfit:
                problems[key] = _expected(key, self._hints[key])
        return None if problems else self.kind(**values)

    def _model(self, values: dict[str, Any], problems: dict[str, str], hidden: Redactor) -> object:
        """Convert what pydantic cannot read from a string, and leave the rest to the model."""
        from pydantic import ValidationError  # noqa: PLC0415

        unconverted = set()
        for key, text in values.items():
            if any(map(_needs_conversion, members_of(self._hints.get(key, str)))):
                try:
                    values[key] = _converted(self._hints[key], text)
                except Misfit:  # A validator of the model may still accept the string.
                    unconverted.add(key)
        try:
            return self._adapter.validate_python(values, strict=False)
        except ValidationError as error:
            for one in error.errors():
                key, message = str(next(iter(one["loc"]), "")), hidden(one["msg"])
                if one["type"] == "missing" and key not in values:
                    message = f"missing key {key!r}"
                elif key in unconverted and one["type"] != "value_error":
                    message = _expected(key, self._hints[key])
                elif key:
                    message = f"key {key!r}: {message}"
                problems.setdefault(key, message)
        return None


def _model_keys(kind: Any, options: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield each key that a pydantic class reads, with the type of its field."""
    by_name = options.get("populate_by_name") or options.get("validate_by_name")
    fields = kind.model_fields if hasattr(kind, "model_fields") else kind.__pydantic_fields__
    for name, field in fields.items():
        alias = field.validation_alias if options.get("validate_by_alias", True) else None
        keys = [*getattr(alias, "choices", [alias or name]), *([name] if by_name else [])]
        yield from ((key, field.annotation) for key in keys if isinstance(key, str))


def _is_json(hint: Any) -> bool:
    kind = typing.get_origin(hint) or hint
    if not isinstance(kind, type) or issubclass(kind, str | bytes | enum.Enum):
        return False
    is_collection = issubclass(kind, typing.Collection) and is_supported(hint)
    return is_collection or dataclasses.is_dataclass(kind) or hasattr(kind, "model_fields")


def _needs_conversion(hint: Any) -> bool:
    return hint is timedelta or typing.get_origin(hint) is typing.Literal or _is_json(hint)


def _converted(hint: Any, text: str) -> object:
    members, value = members_of(hint), text
    if timedelta in members:
        with contextlib.suppress(ValueError, OverflowError):
            return timedelta(microseconds=microseconds(text, may_be_zero=True))
    if any(map(_is_json, members)) and text.lstrip().startswith(("[", "{")):
        with contextlib.suppress(ValueError):
            value = json.loads(text, parse_float=Decimal)
    return strict_maker(hint)(value)


def _expected(key: str, hint: Any) -> str:
    forms = [_form(one) for one in members_of(hint) if one is not types.NoneType]
    return f"key {key!r} must be {' or '.join(forms)}"


def _form(hint: Any) -> str:
    if typing.get_origin(hint) is typing.Literal:
        return f"one of {', '.join(map(str, typing.get_args(hint)))}"
    if isinstance(hint, enum.EnumType):
        members: Mapping[str, enum.Enum] = hint.__members__
        return f"one of {', '.join(str(one.value) for one in members.values())}"
    if _is_json(hint):
        return f"a string with JSON for {name_of(hint)}"
    return _FORMS.get(hint) or with_article(name_of(hint))


def _parts(text: str) -> list[str]:
    """Return a value, and the quoted strings in it if it is JSON. A validator may quote either."""
    return [text, *text.split('"')[1::2]]
