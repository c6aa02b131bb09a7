"""JSON text of values and back, by orjson where that gives the same, else by the standard library.

orjson takes a fraction of the time, and differs in silence in two places: NaN becomes null, and
whole numbers of more than 64 bits become floats. What might hold either, and whatever orjson
refuses, goes the standard library's way, whose errors users then read. Where there is no orjson,
everything does.
"""

from __future__ import annotations

import functools
import json
import math
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any
from uuid import UUID

from conveyor_sdk.carrier import native
from conveyor_sdk.values.json_forms import form_of, with_text_keys

try:
    import orjson
except ImportError:  # no wheel for this platform
    orjson = None  # type: ignore[assignment]

_SCALARS = frozenset({str, int, bool, type(None), UUID})
_ZEROS_FOR_DIGITS = bytes(48 if chr(byte).isdigit() else byte for byte in range(128)) + bytes(128)
_LONG_NUMBER = b"0" * 19


def _refuse(constant: str) -> object:
    raise ValueError(f"{constant} is not a JSON value")


_encode = json.JSONEncoder(
    separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=form_of
).encode
_decoder = json.JSONDecoder(parse_constant=_refuse)


def dumps(value: object) -> bytes:
    """Return the compact JSON text of a value; `json_forms.py` says what stands for which type.

    Raises:
        ValueError: It has NaN, an infinity or half a surrogate pair.
        TypeError: It has something that JSON has no form for.
        RecursionError: It is nested too deeply.
    """
    if orjson is not None:
        try:
            text = orjson.dumps(value, None, _OPTIONS)
        except (TypeError, ValueError, RecursionError):
            pass
        else:
            if text.find(b"null") < 0 or _is_finite(value):
                return b"".join((text, b""))  # a copy without the 4 KiB and more that orjson keeps
    try:
        return _encode(value).encode()
    except TypeError:  # a key may need its JSON form, for which the encoder has no hook
        return _encode(with_text_keys(value)).encode()


def loads(text: bytes) -> object:
    """Return the value of JSON text.

    Raises:
        ValueError: It is not JSON, or has NaN or an infinity.
        RecursionError: It is nested too deeply.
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
    """Return the values of many texts, in less time than `loads` takes for each; as that."""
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
    except ValueError:  # the standard library accepts a little more, and words the error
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
    """Whether it may have a whole number of more than 64 bits."""
    if native.COMPILED and type(text) is bytes:
        return native.payloads.has_digits(text, len(_LONG_NUMBER))
    return text.translate(_ZEROS_FOR_DIGITS).find(_LONG_NUMBER) >= 0


def _is_finite(value: object) -> bool:
    """Whether no null in the text stands for a number that is none; False also if unsure."""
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
"""What orjson would write in a form of its own it refuses with these."""
