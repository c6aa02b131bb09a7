"""Names of subjects, topics and streams that contain fields of a record: `orders.{region}`."""

from __future__ import annotations

import re

import msgspec

from conveyor_sdk import Reject

_FIELD = re.compile(r"\{([^{}]+)\}")
_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_scalar = msgspec.json.Decoder(str | int).decode


class Template:
    """A name in which `{FIELD}` stands for a top-level field of a JSON record.

    Args:
        text: The template.
        forbidden: The characters that a field may not contain, such as separators and wildcards.

    Raises:
        ValueError: A brace is unmatched.
    """

    def __init__(self, text: str, forbidden: str) -> None:
        self._text, self._forbidden = text, forbidden
        self.has_fields = bool(_FIELD.search(text))
        if {"{", "}"} & set(self.filled_with("")):
            raise ValueError("a brace is unmatched; write a field like {region}")

    def filled_with(self, value: str) -> str:
        """Return the name with the same value for every field."""
        return _FIELD.sub(lambda _: value, self._text)

    def render(self, payload: bytes) -> str:
        """Return the name for a record.

        Raises:
            Reject: A field is missing or cannot be part of the name.
        """
        if not self.has_fields:
            return self._text
        return _FIELD.sub(lambda found: self._value(payload, found[1]), self._text)

    def _value(self, payload: bytes, name: str) -> str:
        try:
            value = str(_scalar(_fields(payload)[name]))
        except (KeyError, ValueError, RecursionError):
            raise Reject(f"{self._text} needs a string or integer in the field {name!r}") from None
        if not value or not value.isprintable() or not set(value).isdisjoint(self._forbidden):
            raise Reject(
                f"{self._text} cannot contain the value {value[:80]!r} of the field {name!r}: it "
                f"must be printable, not empty, and have none of the characters {self._forbidden!r}"
            )
        return value
