"""Field types for durations, sizes, numbers and booleans, with strict parsing.

Manifests use units (`30s`, `256KiB`), while the models hold integer milliseconds and bytes. The
YAML loader passes every scalar through as a string, so `NO` remains a country code and `12:30` a
time, and these types convert it explicitly. An integer passed from Python is taken as milliseconds
or bytes.

Serialisation uses the largest unit that divides the amount exactly, so the canonical bytes of a
document are themselves a valid manifest.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated, Any

from pydantic import (
    BeforeValidator,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    PlainSerializer,
    WithJsonSchema,
)
from pydantic_core import CoreSchema, PydanticCustomError, core_schema

_DURATION_UNITS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_BYTE_UNITS = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_AMOUNT = re.compile(r"([0-9]{1,15})(?:\.([0-9]{1,6}))?([A-Za-z]*)")
_REMEMBERED = 1_024
"""The size of the parse caches. Documents repeat the same few values."""
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_DECIMAL = re.compile(r"-?[0-9]{1,9}(?:\.[0-9]{1,9})?")


@lru_cache(maxsize=_REMEMBERED)
def parse_duration_ms(text: str) -> int:
    """Parse a duration such as `100ms`, `1.5s`, `10m`, `24h` or `7d` into milliseconds.

    Raises:
        ValueError: The unit is missing or unknown, or the value is finer than a millisecond.
    """
    return _parse_amount(text, _DURATION_UNITS, "a duration", "30s", "ms, s, m, h, d")


@lru_cache(maxsize=_REMEMBERED)
def parse_bytes(text: str) -> int:
    """Parse a size such as `512B`, `256KiB`, `16MiB` or `1GiB` into bytes.

    Raises:
        ValueError: The unit is missing or unknown, or the value is not a whole number of bytes.
    """
    return _parse_amount(text, _BYTE_UNITS, "a size", "256KiB", "B, KiB, MiB, GiB")


def format_duration(milliseconds: int) -> str:
    """Format a duration in the largest exact unit: 90000 becomes `90s`."""
    return _format_amount(milliseconds, _DURATION_UNITS, "0s")


def format_bytes(count: int) -> str:
    """Format a size in the largest exact unit: 262144 becomes `256KiB`."""
    return _format_amount(count, _BYTE_UNITS, "0B")


def _parse_amount(text: str, units: dict[str, int], what: str, example: str, known: str) -> int:
    match = _AMOUNT.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not {what}; write it like {example} (units: {known})")
    whole, fraction, unit = match.groups()
    factor = units.get(unit)
    if factor is None:
        missing = "has no unit" if not unit else f"has the unknown unit {unit!r}"
        raise ValueError(f"{text!r} {missing}; write it like {example} (units: {known})")
    amount = int(whole) * factor
    if fraction:
        scaled = int(fraction) * factor
        divisor = 10 ** len(fraction)
        if scaled % divisor:
            raise ValueError(f"{text!r} is not a whole number of {next(iter(units))}")
        amount += scaled // divisor
    return amount


def _format_amount(amount: int, units: dict[str, int], zero: str) -> str:
    if amount == 0:
        return zero
    for unit, factor in reversed(units.items()):
        if amount % factor == 0:
            return f"{amount // factor}{unit}"
    raise ValueError(f"{amount} is not a whole number")


def _duration(value: Any) -> Any:
    return _converted(value, parse_duration_ms, "duration")


def _size(value: Any) -> Any:
    return _converted(value, parse_bytes, "size")


def _converted(value: Any, parse: Any, what: str) -> Any:
    if isinstance(value, str):
        try:
            return parse(value)
        except ValueError as error:
            raise PydanticCustomError(what, "{reason}", {"reason": str(error)}) from None
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise PydanticCustomError(what, "expected a {what} with a unit", {"what": what})


def _integer(value: Any) -> Any:
    if isinstance(value, str):
        if _INTEGER.fullmatch(value) is None:
            raise PydanticCustomError(
                "integer", "{text} is not a whole number", {"text": f"{value!r}"}
            )
        return int(value)
    if isinstance(value, bool):
        raise PydanticCustomError("integer", "expected a whole number")
    return value


def _decimal(value: Any) -> Any:
    if isinstance(value, str):
        if _DECIMAL.fullmatch(value) is None:
            raise PydanticCustomError("number", "{text} is not a number", {"text": f"{value!r}"})
        return float(value)
    if isinstance(value, bool):
        raise PydanticCustomError("number", "expected a number")
    return value


def _flag(value: Any) -> Any:
    if isinstance(value, bool):
        return value
    if value in ("true", "false"):
        return value == "true"
    raise PydanticCustomError("flag", "expected true or false, not {text}", {"text": f"{value!r}"})


def _amount_schema(units: dict[str, int]) -> WithJsonSchema:
    """Return the schema of a number with a unit. The smallest unit allows no fraction."""
    least, *others = units
    whole = rf"[0-9]{{1,15}}(\.0{{1,6}})?{least}"
    pattern = rf"^\s*({whole}|[0-9]{{1,15}}(\.[0-9]{{1,6}})?({'|'.join(others)}))\s*$"
    return WithJsonSchema({"type": "string", "pattern": pattern})


@dataclass(frozen=True, slots=True)
class _Quotable:
    """Declares in the JSON Schema that a number or boolean may also be quoted."""

    kind: str
    pattern: str

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        """Add the string form to the schema and keep the field's bounds."""
        known = {key: value for key, value in handler(schema).items() if key != "type"}
        return {**known, "type": [self.kind, "string"], "pattern": f"^({self.pattern})$"}


DurationMs = Annotated[
    int,
    BeforeValidator(_duration),
    PlainSerializer(format_duration, return_type=str, when_used="json"),
    _amount_schema(_DURATION_UNITS),
]
"""A duration in milliseconds, written with a unit in a document."""

ByteCount = Annotated[
    int,
    BeforeValidator(_size),
    PlainSerializer(format_bytes, return_type=str, when_used="json"),
    _amount_schema(_BYTE_UNITS),
]
"""A size in bytes, written with a unit in a document."""


@dataclass(frozen=True, slots=True)
class Within:
    """The inclusive range of a duration or size, written as in a document.

    As a field annotation, it rejects values outside the range and adds the range to the schema.
    """

    least: str
    most: str

    def __get_pydantic_core_schema__(
        self, source: Any, handler: GetCoreSchemaHandler
    ) -> CoreSchema:
        """Check the range after the value has been parsed."""
        bytes_meant = self.most.endswith("B")
        parse = parse_bytes if bytes_meant else parse_duration_ms
        spelt = format_bytes if bytes_meant else format_duration
        least, most = parse(self.least), parse(self.most)

        def check(amount: int) -> int:
            if least <= amount <= most:
                return amount
            wrong, bound = ("large", "maximum") if amount > most else ("small", "minimum")
            raise PydanticCustomError(
                "amount",
                "{amount} is too {wrong}; the {bound} is {limit}",
                {
                    "amount": spelt(amount) if amount >= 0 else str(amount),
                    "wrong": wrong,
                    "bound": bound,
                    "limit": self.most if amount > most else self.least,
                },
            )

        return core_schema.no_info_after_validator_function(check, handler(source))

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        """Add the range as text, because JSON Schema cannot compare strings with units."""
        return {**handler(schema), RANGE_KEY: f"{self.least} to {self.most}"}


RANGE_KEY = "x-range"
"""The schema key that holds a range until it is appended to the description."""

Count = Annotated[int, BeforeValidator(_integer), _Quotable("integer", _INTEGER.pattern)]
"""An integer, written in decimal digits in a document."""

Ratio = Annotated[float, BeforeValidator(_decimal), _Quotable("number", _DECIMAL.pattern)]
"""A number with an optional decimal point."""

Flag = Annotated[bool, BeforeValidator(_flag), _Quotable("boolean", "true|false")]
"""`true` or `false`. Other YAML 1.1 spellings, such as `yes` and `on`, are rejected."""
