"""A strict reader for untrusted JSON objects, with errors that name the invalid field.

Stores and slots are shared with older and newer releases and with other programs. A field of the
wrong type is an error and never falls back to a default. A 64-bit integer may be written as a
string, because some JSON parsers cannot represent it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from conveyor_control.errors import UnreadableObject

U64_MAX = 2**64 - 1
I64_MIN = -(2**63)
_REQUIRED = object()


class JsonObject:
    """The fields of one JSON object. `where` names the object in error messages."""

    def __init__(self, text: str | bytes, where: str) -> None:
        """Parse an object.

        Raises:
            UnreadableObject: The text is not a JSON object. The other methods raise this for
                invalid fields.
        """
        self.where = where
        try:
            fields = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise UnreadableObject(f"{where} is not valid JSON: {error}") from None
        if not isinstance(fields, dict):
            raise UnreadableObject(f"{where} is not a JSON object")
        self.fields: dict[str, Any] = fields

    def integer(
        self, name: str, default: Any = _REQUIRED, *, low: int = 0, high: int = U64_MAX
    ) -> int:
        """Return an integer field in the range from `low` to `high`."""
        value = self.fields.get(name, default)
        if value is _REQUIRED:
            raise self._wrong(name, "is missing")
        return self._integer(name, value, low, high)

    def optional_integer(self, name: str, *, low: int = I64_MIN) -> int | None:
        """Return an integer field, or None if it is absent or null."""
        value = self.fields.get(name)
        return None if value is None else self._integer(name, value, low, U64_MAX)

    def integers(self, name: str) -> tuple[int, ...]:
        """Return a list of integers, which is empty if the field is absent."""
        return tuple(self._integer(name, value, 0, U64_MAX) for value in self.items(name))

    def items(self, name: str) -> Sequence[Any]:
        """Return a list field, which is empty if the field is absent."""
        value = self.fields.get(name, [])
        if not isinstance(value, list):
            raise self._wrong(name, "is not a list")
        return value

    def text(self, name: str, default: Any = _REQUIRED) -> str:
        """Return a string field."""
        value = self.fields.get(name, default)
        if not isinstance(value, str):
            raise self._wrong(name, "is missing" if value is _REQUIRED else "is not a string")
        return value

    def optional_text(self, name: str) -> str | None:
        """Return a string field, or None if it is absent or null."""
        return None if self.fields.get(name) is None else self.text(name)

    def flag(self, name: str, default: Any = _REQUIRED) -> bool:
        """Return a boolean field."""
        value = self.fields.get(name, default)
        if not isinstance(value, bool):
            raise self._wrong(name, "is missing" if value is _REQUIRED else "is not true or false")
        return value

    def _integer(self, name: str, value: Any, low: int, high: int) -> int:
        if isinstance(value, str) and value.isascii() and value.isdecimal() and len(value) <= 20:
            value = int(value)
        if type(value) is not int or not low <= value <= high:
            raise self._wrong(name, f"is not an integer from {low} to {high}")
        return value

    def _wrong(self, name: str, problem: str) -> UnreadableObject:
        return UnreadableObject(f"{self.where}: {name!r} {problem}")
