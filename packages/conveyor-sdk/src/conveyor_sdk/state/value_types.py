"""The type of a state's values, as `of=` declares it.

Typed and untyped state store the same JSON, so a program can add `of=` to existing state. Typed
state converts the JSON when it is read, and rejects a value that would not come back equal.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Hashable, Iterable, Mapping
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any
from uuid import UUID

from conveyor_sdk.errors import Reject, text_of
from conveyor_sdk.state.advice import is_issued, warn_once
from conveyor_sdk.state.backends.state_text import changed_type, key_of, value_of
from conveyor_sdk.state.plain_values import copier_for, integer_format
from conveyor_sdk.values import json_text
from conveyor_sdk.values.json_forms import depicted, fault_in, kind_name, with_article
from conveyor_sdk.values.typed_values import is_supported, maker_for

_EXACT = frozenset({int, str, bool, float, bytes, date, datetime, UUID})
"""Types whose instances need no check: they come back equal, or have no JSON form at all."""
_JSON = frozenset({int, str, bool, float, type(None)})
_RECENT_MAX = 4_096
_RECENT_CHARACTERS_MAX = 256


class ValueType:
    """The encoding of untyped values, which are returned in their JSON form.

    Args:
        label: The state, as messages name it: `values("prices")`.
    """

    def __init__(self, label: str) -> None:
        self.label = label

    def text(self, value: object) -> str:
        """Encode a value for storage.

        Raises:
            TypeError: The value's type has no JSON form.
            ValueError: The value has no JSON form.
            Reject: The state is typed, and the value would not be read back equal.
        """
        if type(value) is int:
            return str(value)
        changed = changed_type(value)
        text = json_text.dumps(value).decode()
        if changed is not None and not is_issued(self.label):
            warn_once(
                self.label,
                f"state.{self.label} was given {with_article(changed.__name__)}, which it returns"
                " in its JSON form (a string, number, list or dict). To get the same type back,"
                f" declare the type of the values with of=, for example of={type(value).__name__}.",
            )
        return text

    def stored(self, value: object) -> tuple[str, Any]:
        """Return `text`, and the value converted to the declared type, if there is one."""
        return self.text(value), value

    def read(self, stored: Any, key: str) -> Any:
        """Return the value of parsed JSON.

        Args:
            stored: The parsed JSON.
            key: The text of its key, for messages.

        Raises:
            Reject: The state is typed, and the stored value does not fit the type.
        """
        return stored

    def parsed(self, text: str, key: str) -> Any:
        """Like `read`, for the stored text."""
        return value_of(text)


UNTYPED = ValueType("values()")


class DeclaredType(ValueType):
    """Values of the type that a hint names."""

    def __init__(self, label: str, hint: Any) -> None:
        super().__init__(label)
        self.hint = hint
        self._name = hint.__name__ if isinstance(hint, type) else str(hint)
        self._make = maker_for(hint) or (lambda stored: stored)
        self._exact = hint if hint in _EXACT else None
        self._copy = copier_for(hint)
        self._format = integer_format(hint)
        self._recent: dict[str, object] = {}
        """Immutable values by their text, because the next record often reads what one wrote."""

    def text(self, value: object) -> str:
        """See `ValueType`."""
        return self.stored(value)[0]

    def stored(self, value: object) -> tuple[str, Any]:
        """See `ValueType`."""
        if self._format and type(value) is tuple:
            for item in value:
                if type(item) is not int:
                    break
            else:
                try:
                    text = self._format % value
                except (TypeError, ValueError):  # It has another length, or too many digits.
                    pass
                else:
                    self._remember(text, value)
                    return text, value
        try:
            text = str(value) if type(value) is int else json_text.dumps(value).decode()
        except (TypeError, ValueError, RecursionError) as error:
            raise self._rejected(value, fault_in(value) or text_of(error)) from error
        if value is None or type(value) is self._exact:
            return text, value
        if self._copy is not None and (back := self._copy(value)) is not None:
            if back is value:
                self._remember(text, value)
            return text, back
        try:
            back = self._make(value_of(text))
        except (TypeError, ValueError) as error:
            raise self._rejected(value, text_of(error)) from error
        if difference := _difference(value, back, ""):
            raise self._rejected(value, difference)
        return text, back

    def read(self, stored: Any, key: str) -> Any:
        """See `ValueType`."""
        if stored is None or type(stored) is self._exact:
            return stored
        try:
            return self._make(stored)
        except (TypeError, ValueError) as error:
            raise Reject(
                f"state.{self.label} cannot read the value of key {depicted(key_of(key))} as"
                f" {self._name}: {text_of(error)}. Declare a type that accepts the stored value,"
                " then redrive the dead letter."
            ) from error

    def parsed(self, text: str, key: str) -> Any:
        """See `ValueType`."""
        return self._recent.get(text) or self.read(value_of(text), key)

    def _remember(self, text: str, value: object) -> None:
        if len(text) <= _RECENT_CHARACTERS_MAX:
            if len(self._recent) >= _RECENT_MAX:
                self._recent.clear()
            self._recent[text] = value

    def _rejected(self, value: object, why: str) -> Reject:
        return Reject(
            f"state.{self.label} holds {self._name} and cannot store {kind_name(value)}: {why}."
            " Convert the value, or change of=."
        )


@lru_cache(maxsize=1024)
def value_type(label: str, hint: Hashable) -> ValueType:
    """Return the type that `of=` declares; None is untyped.

    Raises:
        TypeError: The hint is a string, or names a type that cannot be read from JSON.
    """
    if isinstance(hint, str):
        raise TypeError(f"state.{label}: of={hint!r} is a string; pass the type itself")
    if hint is not None and not is_supported(hint):
        raise TypeError(
            f"state.{label}: of={hint!r} cannot be read from JSON; use a type that a handler's hint"
            " may name, such as a dataclass"
        )
    return ValueType(label) if hint is None else DeclaredType(label, hint)


def _difference(given: Any, back: Any, path: str) -> str:
    """Describe the part of a value that a round trip changes, or return an empty string.

    JSON scalars are exempt, because the hint converts them as it does in a record, such as `"3"` to
    3.
    """
    if type(given) in _JSON or _is_equal(given, back):
        return ""
    parts, others = _parts(given), _parts(back)
    if parts is None or others is None or len(parts) != len(others):
        where = f"{path.lstrip('.')}: " if path else ""
        return f"{where}{depicted(given)} would come back as {depicted(back)}"
    for name, part in parts.items():
        if name not in others:
            return f"{path.lstrip('.') or 'it'} would lose its key {depicted(name)}"
        if found := _difference(part, others[name], f"{path}.{name}"):
            return found
    return ""


def _is_equal(given: Any, back: Any) -> bool:
    if isinstance(given, datetime) and isinstance(back, datetime):
        return given.isoformat() == back.isoformat()  # `==` is false in the repeated hour of DST
    if isinstance(given, Decimal) and isinstance(back, Decimal) and given.is_nan():
        return back.is_nan()
    try:
        same = given == back
        return bool(same.all() if hasattr(same, "all") else same)  # NumPy compares each element
    except (TypeError, ValueError):
        return False


def _parts(value: Any) -> Mapping[Any, Any] | None:
    """Return the fields or items of a value by name or index; None if it has none."""
    names: Iterable[str]
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    elif hasattr(type(value), "model_fields"):
        names = type(value).model_fields
    else:
        return None
    return {name: getattr(value, name) for name in names}
