"""Computed values: a CEL expression after `cel:`, or else a literal string.

The CEL library cuts a string at a NUL character, and has no decimals or wide integers. An
expression therefore receives only the fields that it names, and a value that would change on the
way is an error.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any

import msgspec

from conveyor_registry.model.cel import PREFIX, cel_mistake, record_variables

_FIELD = re.compile(
    r"""\bvalue\s*(?:\.\s*(\w+)\b(?!\s*\()|\[\s*(?:"([^"\\]*)"|'([^'\\]*)')\s*\])?"""
)
_INTEGERS = range(-(2**63), 2**64)
_MISSING_KEY = re.compile(r"Key not found in map : (.*)")


class Expression:
    """A compiled value.

    Attributes:
        fields: The top-level fields that it reads, or None if it may read any.
        uses_metadata: Whether it reads `record.key`, `record.headers` and the like.

    Raises:
        ValueError: The expression is invalid.
    """

    def __init__(self, text: str) -> None:
        self._text, self._program = text, None
        self.fields: tuple[str, ...] | None = ()
        self.uses_metadata = False
        if not text.startswith(PREFIX):
            return
        self._text = source = text.removeprefix(PREFIX).strip()
        try:
            self._program = _environment().compile(source)
        except RuntimeError as error:
            mistake = cel_mistake(source, str(error))
            advice = "; write a field as value.NAME" if "undeclared" in mistake.reason else ""
            where = f"at character {mistake.position + 1} of {source!r}"
            raise ValueError(f"{mistake.reason} {where}{advice}") from None
        names = [
            match[match.lastindex] if match.lastindex else None for match in _FIELD.finditer(source)
        ]
        self.fields = None if None in names else tuple(dict.fromkeys(filter(None, names)))
        self.uses_metadata = re.search(r"\brecord\s*\.", source) is not None

    def evaluate(self, value: Any, metadata: Mapping[str, object] | None = None) -> Any:
        """Return the result for a record's value and its `record.*` variables.

        Raises:
            ValueError: The expression fails.
        """
        if self._program is None:
            return self._text
        if self.fields is not None and isinstance(value, dict):
            value = {name: value[name] for name in self.fields if name in value}
        data = {"value": _to_cel(value, "value")}
        if metadata is not None:
            data |= {name: _to_cel(one, name) for name, one in metadata.items()}
        try:
            result = self._program.eval(data=data)
        except RuntimeError as error:
            raise ValueError(self._failure(str(error))) from None
        plain = result.plain_value()
        if isinstance(plain, str) and result.type().name() == "ERROR":
            raise ValueError(self._failure(plain))
        return _from_cel(plain)

    def holds(self, value: Any, metadata: Mapping[str, object] | None = None) -> bool:
        """Like `evaluate`, for a condition."""
        result = self.evaluate(value, metadata)
        if not isinstance(result, bool):
            raise ValueError(f"{self._text!r} returned {result!r:.80} instead of true or false")
        return result

    def _failure(self, error: str) -> str:
        reason = re.sub(r"^[A-Z_]+: ", "", error)
        if missing := _MISSING_KEY.match(reason):
            reason = f"there is no field {missing[1]}; if it is optional, test it with has(...)"
        elif "null_type" in reason:
            reason += "; a value is null, so test it first with `!= null`"
        elif "string" in reason and re.search("int64|double", reason):
            reason += "; a value is text, so cast the field first, or use int(x) or double(x)"
        elif "double" in reason and "int64" in reason:
            reason += "; convert the integer with double(x), or write a constant like 2.0"
        return f"{self._text!r} failed: {reason}"


@cache
def _environment() -> Any:
    from cel_expr_python import cel  # noqa: PLC0415 - optional dependency
    from cel_expr_python.ext import ext_math, ext_strings  # noqa: PLC0415

    return cel.NewEnv(
        variables={"value": cel.Type.DYN, **record_variables(cel)},
        extensions=[ext_strings.ExtStrings(), ext_math.ExtMath()],
    )


def _to_cel(value: Any, name: str) -> Any:
    if isinstance(value, str):
        if "\0" in value:
            raise ValueError(f"{name} contains a NUL character, which expressions do not support")
    elif isinstance(value, int):
        if value not in _INTEGERS:
            raise ValueError(f"{name} exceeds 64 bits; cast it to text first")
    elif isinstance(value, dict):
        return {_to_cel(key, name): _to_cel(one, f"{name}.{key}") for key, one in value.items()}
    elif isinstance(value, list | tuple):
        return [_to_cel(one, name) for one in value]
    elif isinstance(value, msgspec.Raw):  # A JSON number that is kept as it was written.
        number = Decimal(bytes(value).decode())
        # Many programs print a double with 17 digits, although fewer would identify it.
        return float(number) if len(number.as_tuple().digits) <= 17 else _to_cel(number, name)
    elif isinstance(value, Decimal):
        if Decimal(repr(float(value))) != value:
            raise ValueError(
                f"{name} has more digits than a double; cast it to float or text first"
            )
        return float(value)
    elif isinstance(value, date | time | timedelta):
        return msgspec.to_builtins(value)
    return value


def _from_cel(value: Any) -> Any:
    if isinstance(value, dict):  # The library's maps have no order.
        return {str(key): _from_cel(value[key]) for key in sorted(value, key=str)}
    if isinstance(value, list):
        return [_from_cel(one) for one in value]
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"an expression returned {value}; check for a division by zero")
    if isinstance(value, datetime):
        return value.replace(tzinfo=value.tzinfo or UTC)
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    if value is not None and not isinstance(value, str | int | float):
        raise ValueError(f"an expression returned {value!r}, which is not a JSON value")
    return value
