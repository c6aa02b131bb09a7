"""The `cast` step's conversions. A value that would be rounded or is ambiguous is an error."""

from __future__ import annotations

import decimal
import math
import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any, Literal, Self
from zoneinfo import ZoneInfo

import msgspec
from pydantic import field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import TimeZone

DIGITS_MAX = 38
_TYPES = {"flag": "boolean", "time": "timestamptz", "decimal": f"decimal({DIGITS_MAX},9)"} | {
    name: name for name in ("integer", "float", "text", "date", "boolean")
}
_DECIMAL = re.compile(r"decimal\((\d{1,2}), ?(\d{1,2})\)")
_NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,3})?", re.ASCII)
_TRUE, _FALSE = "true t yes y on 1".split(), "false f no n off 0".split()  # noqa: SIM905
_UNIX_MICROSECONDS = {"unix": 10**6, "unix-ms": 10**3}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Cast(Settings):
    """A target type. A string alone stands for `{type: STRING}`."""

    type: str
    """`integer`, `float`, `decimal(DIGITS,SCALE)`, `decimal` (38 digits, 9 after the point),
    `boolean` or `flag`, `text`, `date` or `time`. An empty string becomes null, except as `text`.
    """
    format: str | None = None
    """For `date` and `time`: a `strptime` pattern such as `%d.%m.%Y`, or for `time` also `unix` or
    `unix-ms`. Defaults to ISO 8601.
    """
    time_zone: TimeZone | None = None
    """For `time`: the zone of values that have no offset, such as `Europe/Berlin`."""
    decimal_separator: Literal[".", ","] = "."
    """For numbers: the character before the fraction."""
    thousands_separator: Literal[".", ",", " ", "'"] | None = None
    """For numbers: the character between groups of three digits."""

    @model_validator(mode="before")
    @classmethod
    def _expand(cls, data: Any) -> Any:
        return {"type": data} if isinstance(data, str) else data

    @field_validator("type")
    @classmethod
    def _check_type(cls, name: str) -> str:
        sized = _DECIMAL.fullmatch(name)
        if sized and int(sized[2]) <= int(sized[1]) <= DIGITS_MAX and int(sized[1]):
            return f"decimal({int(sized[1])},{int(sized[2])})"
        if name.startswith("decimal("):
            raise ValueError('write "decimal(10,2)", in quotes, with at most 38 digits')
        if name not in _TYPES:
            raise ValueError(f"{name!r} is not one of: {', '.join(sorted(_TYPES))}")
        return name

    @model_validator(mode="after")
    def _check_options(self) -> Self:
        if (self.format or self.time_zone) and self.type not in ("date", "time"):
            raise ValueError("format and timeZone apply only to date and time")
        if self.thousands_separator == self.decimal_separator:
            raise ValueError("thousandsSeparator and decimalSeparator must differ")
        return self

    @cached_property
    def column_type(self) -> str:
        """The type's name in the `conveyor-columns` header."""
        return _TYPES.get(self.type, self.type)

    @cached_property
    def digits(self) -> tuple[int, int] | None:
        """The precision and scale of a decimal type."""
        sized = _DECIMAL.fullmatch(self.column_type)
        return None if sized is None else (int(sized[1]), int(sized[2]))

    def convert(self, value: Any) -> Any:
        """Convert a value.

        Raises:
            ValueError: It does not fit.
        """
        if value is None:
            return None
        if self.type == "text":
            return text_of(value)
        if isinstance(value, str) and not value.strip():
            return None
        try:
            return self._convert(value)
        except (ValueError, ArithmeticError) as error:
            reason = error if isinstance(error, ValueError) else "it is out of range"
            raise ValueError(f"cannot cast {value_shown(value)} to {self.type}: {reason}") from None

    def _convert(self, value: Any) -> Any:
        if self.column_type == "boolean":
            word = text_of(value).strip().lower()
            if word not in _TRUE and word not in _FALSE:
                raise ValueError("expected true or false, yes or no, on or off, or 1 or 0")
            return word in _TRUE
        if self.type == "time":
            return self._time(value)
        if self.type == "date":
            moment = self._parsed(value)
            if moment.time() != time():
                raise ValueError("it has a time of day")
            return moment.date()
        if self.type == "float":
            if not math.isfinite(rounded := float(self._number(value))):
                raise OverflowError
            return rounded
        return self._exact(self._number(value))

    def _exact(self, number: Decimal) -> int | Decimal:
        precision, scale = self.digits or (19, 0)
        fitted = number.quantize(Decimal(1).scaleb(-scale), context=decimal.Context(precision))
        if fitted != number:
            raise ValueError("it would be rounded")
        if self.digits is None and not -(2**63) <= fitted < 2**63:
            raise OverflowError
        return int(fitted) if self.digits is None else fitted

    def _number(self, value: Any) -> Decimal:
        text = text_of(value).strip()
        if isinstance(value, str):
            if self.thousands_separator == " ":  # Spreadsheets write no-break spaces.
                text = text.replace("\u00a0", " ").replace("\u202f", " ")
            if self.type == "integer" and self._may_be_thousands(text):
                raise ValueError("it is ambiguous; set decimalSeparator or thousandsSeparator")
            if (group := self.thousands_separator) and group in text:
                point = re.escape(self.decimal_separator)
                if not re.fullmatch(
                    rf"[+-]?\d{{1,3}}({re.escape(group)}\d{{3}})+({point}\d*)?", text
                ):
                    raise ValueError(f"{group!r} does not separate groups of three digits")
                text = text.replace(group, "")
            if self.decimal_separator == ",":
                text = text.translate({ord(","): ".", ord("."): ","})
        if not _NUMBER.fullmatch(text):
            advice = "; set decimalSeparator or thousandsSeparator" if "," in text else ""
            raise ValueError(f"it is not a number{advice}")
        return Decimal(text)

    def _may_be_thousands(self, text: str) -> bool:
        """Return whether a number is like `1.000`, and no separator says which it means."""
        is_declared = {"decimal_separator", "thousands_separator"} & self.model_fields_set
        return not is_declared and re.fullmatch(r"[+-]?[1-9]\d{0,2}\.\d{3}", text) is not None

    def _parsed(self, value: Any) -> datetime:
        text = text_of(value).strip()
        if self.format is not None and not isinstance(value, date):
            return datetime.strptime(text, self.format)
        if re.fullmatch(
            r"\d{9,}(\.\d*)?", text
        ):  # Python would read 1701011201230 as a day in 1701.
            raise ValueError("it is a number; give its format, such as unix or unix-ms")
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            raise ValueError("it is not ISO 8601; give its format, such as %d.%m.%Y") from None

    def _time(self, value: Any) -> datetime:
        if factor := _UNIX_MICROSECONDS.get(self.format or ""):
            if (microseconds := self._number(value) * factor) % 1:
                raise ValueError("it is finer than a microsecond")
            return _EPOCH + timedelta(microseconds=int(microseconds))
        if re.search(r"[.,]\d{6}0*[1-9]", text_of(value)):
            raise ValueError("it is finer than a microsecond")
        moment = self._parsed(value)
        if moment.tzinfo is None:
            if self.time_zone is None:
                raise ValueError("it has no offset; set timeZone")
            moment = moment.replace(tzinfo=ZoneInfo(self.time_zone))
            if moment.utcoffset() != moment.replace(fold=1).utcoffset():
                raise ValueError(f"a clock change in {self.time_zone} skips or repeats that time")
        return moment.astimezone(UTC)


def text_of(value: Any) -> str:
    """Return a string unchanged, and any other value as its JSON text without quotes."""
    if isinstance(value, str):
        return value
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, datetime):  # A pandas timestamp is a subclass.
        return value.isoformat().replace("+00:00", "Z")
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return msgspec.json.encode(value).decode().strip('"')


def value_shown(value: Any) -> str:
    """Return the start of a value, for a message."""
    return repr(value[:80]) if isinstance(value, str) else text_of(value)[:80]
