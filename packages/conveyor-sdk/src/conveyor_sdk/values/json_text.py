"""JSON encoding and parsing, with orjson where its result matches the standard library.

orjson is much faster, but silently differs in two ways: it writes NaN as null, and it parses
integers of more than 64 bits as floats. Input that might contain either, and input that orjson
rejects, falls back to the standard library, so users always see the standard library's errors.
Without orjson, the standard library handles everything.
"""

from __future__ import annotations

import dataclasses
import functools
import json
import math
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

from conveyor_sdk.carrier import native
from conveyor_sdk.values.json_forms import form_of, with_text_keys

try:
    import orjson
except ImportError:  # orjson has no wheel for this platform.
    orjson = None  # type: ignore[assignment]

_SCALARS = frozenset({str, int, bool, type(None), UUID})
_BASES = (str, int, float, list, tuple, dict)
_FLAT = frozenset({str, int, bool, type(None), date, datetime})
_ZEROS_FOR_DIGITS = bytes(48 if chr(byte).isdigit() else byte for byte in range(128)) + bytes(128)
_LONG_NUMBER = b"0" * 19


def _refuse(constant: str) -> object:
    raise ValueError(f"{constant} is not a JSON value")


_encode = json.JSONEncoder(
    separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=form_of
).encode
_decoder = json.JSONDecoder(parse_constant=_refuse)


def dumps(value: object) -> bytes:
    """Encode a value as compact JSON, using the forms in `json_forms.py`.

    Raises:
        ValueError: The value contains NaN, an infinity or an unpaired surrogate.
        TypeError: Part of the value has no JSON form.
        RecursionError: The value is nested too deeply.
    """
    if orjson is not None:
        try:
            text = orjson.dumps(value, None, _OPTIONS)
        except (TypeError, ValueError, RecursionError):
            if (row := _flat_row(value)) is not None:
                return row
        else:
            if text.find(b"null") < 0 or _is_finite(value):
                # Copy the result, because orjson over-allocates by 4 KiB or more.
                return b"".join((text, b""))
    try:
        return _encode(value).encode()
    except TypeError:  # A key may need its JSON form, and the encoder has no hook for keys.
        return _encode(with_text_keys(value)).encode()


def _flat_row(value: Any) -> bytes | None:
    """Encode a flat dataclass, or a flat dictionary with times; None if it is anything else.

    The result equals the standard library's, which writes the exponents of floats differently.
    """
    kind: type = type(value)
    if kind is not dict:
        if (names := _field_names(kind)) is None:
            return None
        value = {name: getattr(value, name) for name in names}
    for item in value.values():
        if type(item) not in _FLAT and not (
            type(item) is float and (item == 0 or 1e-4 <= abs(item) < 1e15)
        ):
            return None
    try:
        return b"".join((orjson.dumps(value, form_of, _OPTIONS), b""))
    except TypeError:
        return None


@functools.lru_cache(maxsize=256)
def _field_names(kind: type) -> list[str] | None:
    """Return the fields of a dataclass, unless JSON encodes it as a type that it inherits from."""
    if not dataclasses.is_dataclass(kind) or issubclass(kind, _BASES):
        return None
    return [field.name for field in dataclasses.fields(kind)]


def loads(text: bytes) -> object:
    """Parse JSON text.

    Raises:
        ValueError: The text is not JSON, or contains NaN or an infinity.
        RecursionError: The text is nested too deeply.
    """
    if orjson is not None and not _has_long_number(text):
        try:
            return orjson.loads(text)
        except ValueError:
            pass
    decoded = text.decode()
    if decoded[:1] in ("{", "["):
        value, end = _decoder.raw_decode(decoded)
        if end == len(decoded):
            return value
    return _decoder.decode(decoded)


def loads_all(texts: Sequence[bytes]) -> list[object]:
    """Parse many texts like `loads`, but faster than calling it for each."""
    if orjson is not None and not _has_long_number(b" ".join(texts)):
        try:
            return list(map(orjson.loads, texts))
        except ValueError:
            pass
    return list(map(loads, texts))


def loads_exact(text: bytes) -> object:
    """Like `loads`, but a number with a fraction or an exponent is a `Decimal` with its digits."""
    try:
        return _exact_decoder()(text)
    # The standard library accepts slightly more, and supplies the error message.
    except ValueError:
        pass
    except ArithmeticError as error:
        raise ValueError("the exponent of a number is out of range") from error
    return json.loads(text.decode(), parse_float=Decimal, parse_constant=_refuse)


@functools.cache
def _exact_decoder() -> Callable[[bytes], object]:
    import msgspec  # noqa: PLC0415 - most services never need it

    return msgspec.json.Decoder(float_hook=Decimal).decode


def with_floats(value: Any) -> Any:
    """Return a value from `loads_exact` as `loads` would have returned it."""
    kind = type(value)
    if kind is Decimal:
        return float(value)
    if kind is dict and not _SCALARS.issuperset(map(type, value.values())):
        return {key: with_floats(item) for key, item in value.items()}
    if kind is list and not _SCALARS.issuperset(map(type, value)):
        return list(map(with_floats, value))
    return value


def _has_long_number(text: bytes) -> bool:
    """Return whether the text may contain an integer of more than 64 bits."""
    if native.COMPILED and type(text) is bytes:
        return native.payloads.has_digits(text, len(_LONG_NUMBER))
    return text.translate(_ZEROS_FOR_DIGITS).find(_LONG_NUMBER) >= 0


def _is_finite(value: object) -> bool:
    """Return True only if the value certainly contains no NaN or infinity."""
    kind = type(value)
    if kind is float:
        return math.isfinite(value)  # type: ignore[arg-type]
    if kind is dict:
        inner = value.values()  # type: ignore[attr-defined]
    elif kind is list or kind is tuple:
        inner = value
    else:
        return kind in _SCALARS
    return _SCALARS.issuperset(map(type, inner)) or all(map(_is_finite, inner))


_OPTIONS = (
    0
    if orjson is None
    else orjson.OPT_PASSTHROUGH_DATACLASS
    | orjson.OPT_PASSTHROUGH_DATETIME
    | orjson.OPT_PASSTHROUGH_SUBCLASS
)
"""These options make orjson reject the types that it would write in a different form."""
