"""The `parse` step, which turns text into fields."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from functools import cached_property
from importlib.util import find_spec
from typing import Annotated, Any, Literal, Self

import msgspec
from pydantic import Field, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.shared.casts import value_shown

_QUOTED = re.compile(r'"((?:[^"\\]|\\.)*+)"', re.DOTALL)
_WORD = re.compile(rf'(?:[^ \t\r\n"]|{_QUOTED.pattern})++|"', re.DOTALL)


def _words(text: str) -> Iterator[str]:
    """Split at whitespace outside quotes. A backslash escapes only within quotes."""
    for word in _WORD.finditer(text):
        if word[0] == '"':
            raise ValueError("a quote is not closed")
        yield _QUOTED.sub(lambda quoted: re.sub(r'\\(["\\])', r"\1", quoted[1]), word[0])


def _number(text: str) -> float | msgspec.Raw:
    """Keep a number's text if a float would not reproduce it, as for `1.10`."""
    number = float(text)
    return number if repr(number) == text else msgspec.Raw(text)


decode_json = msgspec.json.Decoder(float_hook=_number).decode
encode_json = msgspec.json.Encoder(decimal_format=lambda number: f"{number:f}").encode


class Parse(Settings):
    """Replaces text with the value that it describes."""

    format: Literal["json", "csv", "key-value", "pattern"]
    """`json`, one line of `csv`, `key-value` pairs such as `a=1 b="x y"`, or a `pattern`."""
    field: str | None = None
    """The field that holds the text. Defaults to the whole record, which need not be JSON."""
    columns: tuple[str, ...] = ()
    """With `csv`, the names of the cells."""
    separator: Annotated[str, Field(min_length=1, max_length=1)] = ","
    """With `csv`, the character between cells."""
    pattern: str | None = None
    """With `pattern`, an RE2 expression whose named groups, `(?P<name>...)`, become fields."""

    @model_validator(mode="after")
    def _check_options(self) -> Self:
        if (self.format == "csv") != bool(self.columns):
            raise ValueError("columns is required with format: csv, and applies only there")
        if len(set(self.columns)) < len(self.columns):
            raise ValueError("two columns have the same name")
        if (self.format == "pattern") != (self.pattern is not None):
            raise ValueError("pattern is required with format: pattern, and applies only there")
        if self.pattern is not None and find_spec("re2") and not self._compiled.groupindex:
            raise ValueError("the pattern needs a named group, such as (?P<level>\\w+)")
        return self

    @cached_property
    def _compiled(self) -> Any:
        import re2  # noqa: PLC0415 - optional dependency

        options = re2.Options()
        options.log_errors = False
        try:
            return re2.compile(self.pattern, options)
        except re2.error as error:
            reason = error.args[0].decode(errors="replace")
            raise ValueError(f"the pattern is not valid RE2: {reason}") from None

    def convert(self, text: Any) -> Any:
        """Parse a string.

        Raises:
            ValueError: It is not a string in this format.
        """
        if text is None:
            return None
        try:
            if not isinstance(text, str):
                raise ValueError("it is not text")
            return self._parsed(text)
        except (ValueError, csv.Error, RecursionError) as error:
            raise ValueError(
                f"cannot parse {value_shown(text)} as {self.format}: {error}"
            ) from None

    def _parsed(self, text: str) -> Any:
        if self.format == "json":
            return decode_json(text)
        if self.format == "pattern":
            if (match := self._compiled.search(text)) is None:
                raise ValueError("it does not match")
            return match.groupdict()
        if self.format == "csv":
            cells = next(csv.reader([text], delimiter=self.separator, strict=True), [])
            if len(cells) != len(self.columns):
                raise ValueError(f"it has {len(cells)} cells for {len(self.columns)} columns")
            return dict(zip(self.columns, cells, strict=True))
        pairs = [word.partition("=") for word in _words(text)]
        fields = {key: value if equals else None for key, equals, value in pairs}
        if len(fields) != len(pairs):
            raise ValueError("a key occurs twice")
        return fields
